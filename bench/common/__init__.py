"""Code that all benchmarks share: starting processes, sending them requests, and showing results."""

"""Videos and optics for the benchmarks of cameras, and the plain loop of `pilot`."""

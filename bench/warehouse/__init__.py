"""A warehouse of any size around one real device, for the benchmark `warehouse`."""

"""Helpers around Python and the operating system: tasks, clocks, the garbage collector, host names."""

"""What a device needs from Python and the system: tasks, clock, garbage collector, host names."""

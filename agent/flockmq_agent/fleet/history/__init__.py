"""What a device remembers of the fleet: events and latencies in memory, readings and events in a file of its own."""

"""A device's history of the fleet: events and latencies in memory, readings and events in a separate file."""

"""The world: a device's view of the fleet, which a CRDT reducer builds from the messages that it receives."""

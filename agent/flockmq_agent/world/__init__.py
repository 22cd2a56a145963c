"""What a device knows about the fleet, built from the messages that it receives."""

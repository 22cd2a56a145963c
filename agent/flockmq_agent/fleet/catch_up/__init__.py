"""Whether the device has caught up with a neighbour."""

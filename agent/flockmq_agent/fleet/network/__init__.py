"""A device's network layer: its node, neighbour discovery and identity."""

"""A device's start, incarnations and names, how far it has caught up, and the departure of other origins."""

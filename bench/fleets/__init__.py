"""Fleets of device processes: the one of `heal`, and requests to all members of any fleet."""

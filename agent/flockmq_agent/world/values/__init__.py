"""Addressing single values of the world: paths, units, and the newest readings."""

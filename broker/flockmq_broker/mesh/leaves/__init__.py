"""Keeps a wireless device at the edge of the mesh, with one uplink and quiet spares."""

"""Reads and checks device.toml, and reports mistakes with their place."""

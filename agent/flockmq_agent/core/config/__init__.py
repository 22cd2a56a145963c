"""Reads and validates device.toml, and reports errors with their location."""

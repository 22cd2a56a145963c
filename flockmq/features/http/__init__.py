"""The HTTP server of a device. A device loads it through `part_table.py`, and only if device.toml has `[http]`."""

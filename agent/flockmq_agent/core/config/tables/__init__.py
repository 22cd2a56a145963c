"""The tables of device.toml that are large enough for a module of their own."""

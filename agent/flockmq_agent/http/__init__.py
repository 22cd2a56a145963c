"""The HTTP server of a device. Only `flockmq_agent/device.py` imports it, and only if device.toml has `[http]`."""

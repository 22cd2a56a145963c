"""`flockmq doctor`: checks a machine and its device.toml."""

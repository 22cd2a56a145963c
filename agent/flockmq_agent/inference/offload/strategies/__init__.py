"""The ways in which a device uses others for a decision. `[ask]` of device.toml chooses one."""

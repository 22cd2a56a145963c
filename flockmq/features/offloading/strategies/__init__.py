"""Offloading plans: strategies for using other devices in a decision. `[ask]` of device.toml selects one."""

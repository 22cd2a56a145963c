"""The commands that run a device, or connect to one."""

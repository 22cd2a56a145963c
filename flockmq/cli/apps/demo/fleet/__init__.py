"""Starts, watches and stops the demo's devices, each in its own process."""

"""The latest values that a device needs from others, and the samples that it gives to all."""

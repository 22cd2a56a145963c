"""Commands: the results of a device's model as messages for actuators, with a fallback."""

"""Starts amqtt's own broker in the device. Only a device with `[amqtt]` imports this package; begin with `part.py`."""

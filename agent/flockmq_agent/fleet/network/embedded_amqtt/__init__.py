"""amqtt's own broker inside the device. Only a device with `[amqtt]` imports this package; begin with `part.py`."""

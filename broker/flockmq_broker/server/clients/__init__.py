"""The embedded MQTT broker of a device. The node calls `broker.py`, which calls back through `server/ingress.py`."""

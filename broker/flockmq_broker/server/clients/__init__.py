"""The MQTT broker inside a device. The node calls `broker.py`, which calls the node back through `server/ingress.py`.

This is the only folder that imports amqtt.
"""

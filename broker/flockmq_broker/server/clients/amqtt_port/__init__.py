"""amqtt's port: amqtt's broker configures listeners and runs plugins, and the device's one server serves the clients.

Only a device with `[amqtt]` imports this package. Begin with `port.py`.
"""

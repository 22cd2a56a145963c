"""How a command connects to a device: options, defaults, TLS, passwords and MQTT clients."""

"""The MQTT packet codec, and a client for third-party brokers."""

"""MQTT packets as bytes, and a client for third-party brokers."""

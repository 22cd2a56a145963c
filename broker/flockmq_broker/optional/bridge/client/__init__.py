"""An MQTT client for third-party brokers, which bridges and hubs use."""

"""Sessions of MQTT clients: the state of each, and when they are written, expire or are evicted."""

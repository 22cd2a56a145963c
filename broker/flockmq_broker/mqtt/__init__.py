"""The packet codec of MQTT 3.1.1 and 5, for both ends of a connection."""

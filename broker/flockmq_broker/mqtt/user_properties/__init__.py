"""The MQTT 5 user properties that flockmq defines."""

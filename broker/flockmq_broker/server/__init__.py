"""The MQTT server: listeners, clients and their sessions, and links to neighbours."""

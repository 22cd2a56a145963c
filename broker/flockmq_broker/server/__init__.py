"""The MQTT server: listeners, clients and their sessions, links to neighbours, and session migration."""

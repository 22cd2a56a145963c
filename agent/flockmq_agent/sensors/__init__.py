"""Runs sensors, tracks their objects on the floor, and publishes their observations. The MQTT sensor is built in."""

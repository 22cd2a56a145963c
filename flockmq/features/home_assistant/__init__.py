"""MQTT discovery for Home Assistant, which then shows a device without any set-up."""

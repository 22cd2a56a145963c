"""Publishes a device's own state: presence, resources, links, counters and Home Assistant discovery."""

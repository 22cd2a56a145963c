"""Publishes a device's own state: presence, resources, links and counters. Deletes the topics of removed devices."""

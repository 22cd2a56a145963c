"""Sends each latest value to the devices that read its topic, and a sample to all others."""

"""Sends every message of a latest-value topic to the devices that read it, and occasional samples to all others."""

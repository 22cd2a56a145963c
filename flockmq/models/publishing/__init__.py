"""Publishes versions for an operator, from the command line or from a device's page."""

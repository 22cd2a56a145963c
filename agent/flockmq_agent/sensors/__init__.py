"""Runs sensors and publishes their observations, and keeps the device's pose on the floor."""

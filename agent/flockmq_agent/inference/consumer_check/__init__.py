"""Checks a device's rules, commands and inputs against the published version of each model that they read."""

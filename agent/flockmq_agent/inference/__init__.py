"""Runs a device's own model, and connects it to version rollouts, label learning and offloading."""

"""Inference offloading: a device sends requests to the fastest remote worker, and falls back to its own model."""

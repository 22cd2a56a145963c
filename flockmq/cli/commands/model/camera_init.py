"""The commands for cameras and their detectors."""

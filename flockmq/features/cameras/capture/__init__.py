"""Reads frames from cameras, video files and network streams."""

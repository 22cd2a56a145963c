"""Tracks detected objects from frame to frame, and counts them in zones and over lines."""

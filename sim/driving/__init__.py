"""Checks a robot's commands by the truth and by what sensors have detected. It imports nothing of the product."""

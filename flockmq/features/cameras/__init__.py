"""Cameras: the sensor (`sensor.py`), its images and calibration, and pictures as the inputs of a model."""

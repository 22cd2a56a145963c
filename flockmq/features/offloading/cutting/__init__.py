"""Cuts model files into stages that run on different devices."""

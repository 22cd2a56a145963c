"""Conversions between values, images and the tensors that a model takes and returns."""

"""Devices that run inference, for `infer` and `placement`."""

"""Devices that run inference, for `infer`."""

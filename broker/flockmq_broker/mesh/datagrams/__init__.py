"""Sends latest values straight to the devices that wish for them, beside the links."""

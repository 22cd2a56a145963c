"""The part that passes a device's events to a program's `Observer`."""

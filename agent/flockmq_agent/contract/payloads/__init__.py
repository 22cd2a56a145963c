"""Payload types that have their own module. `contract/messages.py` defines the others, and the codec for all."""

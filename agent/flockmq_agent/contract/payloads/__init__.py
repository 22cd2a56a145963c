"""Payload types that have their own module. `flockmq_agent/contract/messages.py` defines the others, and the codec for all."""

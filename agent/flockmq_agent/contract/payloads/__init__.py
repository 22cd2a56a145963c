"""The payloads that have a module of their own; `flockmq_agent/contract/messages.py` has the others, and reads and writes all."""

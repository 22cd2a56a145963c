"""The payloads that have a module of their own; `agent/messages.py` has the others, and reads and writes all."""

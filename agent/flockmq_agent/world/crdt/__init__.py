"""Conflict-free replicated data types. They do no I/O, and merge to the same value in any order.

Types are immutable unless they say otherwise. `join` is commutative, associative and idempotent, and `canonical`
returns equal bytes for equal states. Devices always exchange whole states, never deltas.
"""

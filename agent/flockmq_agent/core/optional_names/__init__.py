"""The released keys, defaults and names of optional features that the essential code must know even without them.

Their payloads are in `contract/payloads/`, since every device validates them.
"""

"""The released keys, defaults and names of optional features that the core must know even without these features.

Their payloads are in `contract/payloads/`, since every device validates them.
"""

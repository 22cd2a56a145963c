"""The released keys, defaults and names of optional features that the device itself must know.

Their payloads are in `contract/payloads/`, since every device validates them.
"""

"""The two strengths of integrity tags, which prove a bundle's origin: a shared-key MAC or a signature.

`bundle_tags.py` implements the tags, and needs more memory to import.
"""

from __future__ import annotations

from enum import StrEnum


class TagStrength(StrEnum):
    """How bundles are tagged on lanes other than control lanes, which are always signed."""

    MAC = "mac"
    """An HMAC with the fleet's shared key. It detects corruption and bundles from outside the fleet, but any device of
    the fleet could forge it."""
    SIGNED = "signed"
    """The origin's signature, which relays cannot forge either."""

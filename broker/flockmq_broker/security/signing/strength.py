"""The two ways to prove which device made a bundle.

`bundle_tags.py` implements them, and needs more memory to import.
"""

from __future__ import annotations

from enum import StrEnum

__all__ = ["Strength"]


class Strength(StrEnum):
    """How bundles are tagged on lanes other than control lanes, which are always signed."""

    MAC = "mac"
    """With the fleet's shared key: detects damage, and bundles made outside the fleet. Its devices could forge them."""
    SIGNED = "signed"
    """With the origin's signature: relays cannot forge it either."""

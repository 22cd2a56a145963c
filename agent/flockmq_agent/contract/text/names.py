"""Names of sensors, readings and kinds. The broker makes the slugs, since its access control needs them, too."""

from typing import Final

from flockmq_broker.api.topics import (
    ID_CHARACTERS_MAX,
    as_id,
    short_hash,
    shortened,
    shortened_distinct,
)

__all__ = ["ID_CHARACTERS_MAX", "UNNAMED", "as_id", "short_hash", "shortened", "shortened_distinct"]

UNNAMED: Final = "sensor"
"""The placeholder for an unnamed sensor wherever a name is required."""

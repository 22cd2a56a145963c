"""Names as people type them, such as `Rover_1`, `Tür` or a UUID, for agents, obstacles, counters, sets and readings.

The topics between devices have ids of a-z, 0-9 and -, which every release checks. A name that is no such id travels
under a *derived id*, and stands in the payload. Readers accept it only if it gives that id. This module does no I/O.
"""

from __future__ import annotations

import re
from functools import lru_cache
from typing import Annotated, Final, TypeAlias

from msgspec import Meta

from flockmq_broker.api.topics import NAME_CHARACTERS_MAX, derived_id, is_id, is_publishable

NAME_WORDS: Final = f"1 to {NAME_CHARACTERS_MAX} characters, without /, +, # and spaces at its ends"
READING_NAME_KEY: Final = "_name"
"""The field in which a reading under a derived id has its name."""
TypedName: TypeAlias = Annotated[str, Meta(max_length=NAME_CHARACTERS_MAX)]
"""The field of a payload with the name behind a derived id; empty if the id is the name."""

_NAME: Final = re.compile(rf"[^/+#\x00-\x1f\x7f-\x9f]{{1,{NAME_CHARACTERS_MAX}}}")
_CACHED_MAX: Final = 4_096
"""Names whose ids are cached, since deriving one takes 10 us: the obstacles of eight full devices."""


def normal_text(text: str) -> str:
    """Return a text in Unicode's form NFC. macOS writes `ü` as two characters, and most other systems as one."""
    if text.isascii():
        return text
    import unicodedata  # noqa: PLC0415 - its tables take 0.1 MB, and most texts need none

    return unicodedata.normalize("NFC", text)


def read_name(text: str) -> str:
    """Return a name in its normal form; empty if the text is no name."""
    name = normal_text(text)
    return name if _NAME.fullmatch(name) and name == name.strip() and is_publishable(name) else ""


@lru_cache(maxsize=_CACHED_MAX)
def id_for(name: str) -> str:
    """Return the id under which a name travels, such as `rover-1-f2d5xsfhtegz`. An id is its own."""
    return name if is_id(name) else derived_id(name)


def unless_id(name: str) -> str:
    """Return what a payload must say of a name: nothing if its topic has it already."""
    return "" if is_id(name) else name


def name_behind(topic_id: str, stated: object) -> str:
    """Return the name that a payload has `stated` if the id in its topic is derived from that, or else the id."""
    if stated and isinstance(stated, str) and read_name(stated) == stated:
        return stated if id_for(stated) == topic_id else topic_id
    return topic_id

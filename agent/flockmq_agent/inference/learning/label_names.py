"""The names of labels, as people type them.

"Drill", " drill" and "DRILL" are one label, and so are all ways to write "ü" in Unicode.
"""

from __future__ import annotations

import unicodedata
from functools import lru_cache
from typing import Final

from flockmq_agent.contract.limits import LABEL_CHARACTERS_MAX

__all__ = ["key_of", "name_problem", "tidied"]


JOINERS: Final = dict.fromkeys(map(ord, "\u200c\u200d"))
"""Invisible, but Persian words and many emoji are written with them."""
KEYS_MAX: Final = 4_096
"""Keys that are remembered: 200 devices with 20 labels each. Guess."""


def tidied(name: str) -> str:
    """Return a name without extra spaces, in Unicode's usual form."""
    return " ".join(unicodedata.normalize("NFC", name).split())


@lru_cache(KEYS_MAX)
def key_of(name: str) -> str:
    """Return what all spellings of a name have in common."""
    folded = unicodedata.normalize("NFKC", name).translate(JOINERS).casefold()
    return " ".join(unicodedata.normalize("NFKC", folded).split())


def name_problem(name: str) -> str:
    """Return why a tidied name cannot be a label; empty if it can."""
    if not key_of(name):
        return "the label is empty; name what the last seconds showed"
    if len(name) > LABEL_CHARACTERS_MAX:
        return f"the label has {len(name)} characters; {LABEL_CHARACTERS_MAX} are possible"
    if not name.translate(JOINERS).isprintable():
        return "the label has a character that cannot be printed; take it out"
    return ""

"""Normalisation and validation of label names.

"Drill", " drill" and "DRILL" are the same label, and so are all Unicode encodings of "ü".
"""

from __future__ import annotations

import unicodedata
from functools import lru_cache
from typing import Final

from flockmq_agent.contract.limits import LABEL_CHARACTERS_MAX

JOINERS: Final = dict.fromkeys(map(ord, "\u200c\u200d"))
"""Zero-width joiners: not printable, but allowed because Persian words and many emoji need them."""
KEYS_MAX: Final = 4_096
"""Size of the cache of label keys: 200 devices with 20 labels each. An estimate."""


def normalise_label(name: str) -> str:
    """Return a name in Unicode NFC, without extra spaces."""
    return " ".join(unicodedata.normalize("NFC", name).split())


@lru_cache(KEYS_MAX)
def label_key(name: str) -> str:
    """Return a label's comparison key, which ignores case, spacing and Unicode encoding."""
    folded = unicodedata.normalize("NFKC", name).translate(JOINERS).casefold()
    return " ".join(unicodedata.normalize("NFKC", folded).split())


def name_problem(name: str) -> str:
    """Return why a normalised name is not a valid label; empty if it is valid."""
    if not label_key(name):
        return "the label is empty; name what the last few seconds showed"
    if len(name) > LABEL_CHARACTERS_MAX:
        return f"the label has {len(name)} characters, and the limit is {LABEL_CHARACTERS_MAX}"
    if not name.translate(JOINERS).isprintable():
        return "the label has a character that cannot be printed; remove that character"
    return ""

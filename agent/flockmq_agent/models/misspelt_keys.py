"""Finds the unused keys of `[model.inputs]` that look like a misspelling of a used one.

A board that overrides the swarm's `inputs.gain` as `inputs.gian` otherwise runs on the swarm's value without a word.
Keys of other versions are often similar on purpose, such as `X2` beside `X`, or `accel_y` beside `accel_x`.
"""

from __future__ import annotations

import re
from difflib import SequenceMatcher
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Collection, Iterator

SIMILARITY_MIN: Final = 0.75
"""The similarity of two words of four letters in which one letter is wrong, or two are swapped."""
LETTERS_MIN: Final = 3
"""Shorter words, such as the names of axes and units, differ on purpose."""
_WORD: Final = re.compile(r"[^\W\d_]+|\d+")


def misspelt_keys(keys: Collection[str], unused: Collection[str]) -> Iterator[tuple[str, str]]:
    """Yield each unused key that resembles a used one, with that key."""
    used = [key for key in keys if key not in unused]
    for key in unused:
        if meant := next((other for other in used if _resembles(key, other)), None):
            yield key, meant


def _resembles(key: str, other: str) -> bool:
    words, others = _WORD.findall(key.casefold()), _WORD.findall(other.casefold())
    if "".join(words) == "".join(others):
        return True
    if len(words) != len(others):
        return False
    differing = [pair for pair in zip(words, others, strict=True) if pair[0] != pair[1]]
    return len(differing) == 1 and _is_slip(*differing[0])


def _is_slip(word: str, other: str) -> bool:
    """Return whether two words differ by a slip. Another first letter gives another word, as in `near` and `rear`."""
    return (
        word.isalpha()
        and word[0] == other[0]
        and min(len(word), len(other)) >= LETTERS_MIN
        and abs(len(word) - len(other)) <= 1
        and SequenceMatcher(None, word, other).ratio() >= SIMILARITY_MIN
    )

"""Slugs: derives reading names from topics, file names from kinds, and class names from long labels.

A name that is already valid stays as it is. Other letters are transliterated to ASCII letters that look or sound alike.
If anything would be lost that may distinguish two names, a short hash of the whole name is added. Different things
therefore get different names, which are stable across restarts and equal on all devices.

Case, accents, spaces and punctuation do not distinguish names: `Living Room` and `living-room` both become
`living-room`. Callers that may meet both must report the clash. This module does no I/O.
"""

from __future__ import annotations

import re
from base64 import b32encode
from collections import Counter
from hashlib import blake2b
from typing import TYPE_CHECKING, Final, Literal

if TYPE_CHECKING:
    from collections.abc import Collection

ID_CHARACTERS_MAX: Final = 32
"""Maximum length of an id in a topic (`flockmq_broker/topics/topic_names.py`)."""
_MICRO: Final = "\u00b5"
"""The micro sign of units. It becomes `u`, because transliterating it as Greek would give the `m` of milli."""
_TAIL_FRACTION: Final = 0.5
"""The fraction of a shortened name that is taken from the original's end, where similar names often differ."""
_DERIVED_HASH_CHARACTERS: Final = 12
"""60 bits. A million names have two equal hashes with a probability below one in two million."""
_DERIVED_SLUG_CHARACTERS: Final = 19
"""With the hyphen and the hash, a derived id has the 32 characters of the longest id."""
NAME_CHARACTERS_MAX: Final = 64
"""Maximum length of a name as people type it."""


def _table(letters: str, others: str) -> dict[int, str]:
    return dict(zip(map(ord, letters), others.split(), strict=True))


_TRANSLITERATIONS: Final = {
    **_table("øłđðæœþıħŧŋə", "o l d d ae oe th i h t n e"),
    **_table("αβγδεζηθικλμνξοπρστυφχψω", "a v g d e z i th i k l m n x o p r s t y f ch ps o"),
    **_table("абвгдежзиклмнопрстуфхцчшщыэюя", "a b v g d e zh z i k l m n o p r s t u f kh ts ch sh shch y e yu ya"),
    **_table("єіґјљњћђџѓќѕў", "ye i g j lj nj c dj dz g k dz u"),
    **dict.fromkeys(map(ord, "ъь"), ""),
}  # fmt: skip
"""Transliterations of the Latin, Greek and Cyrillic letters that are not an ASCII letter with an accent."""


def as_id(text: str, characters_max: int = ID_CHARACTERS_MAX) -> str:
    """Return a topic id, made of a-z, 0-9 and -, for a text. The id is empty if the text has only punctuation."""
    folded = text.replace(_MICRO, "u").casefold()
    letters = _normalized("NFKD", folded).translate(_TRANSLITERATIONS)
    ascii_only = letters.encode("ascii", "ignore").decode()
    plain = re.sub(r"[^a-z0-9]+", "-", ascii_only).strip("-")
    is_symbols_only = not plain and not letters.isascii()
    if is_symbols_only or any(letter.isalnum() and not letter.isascii() for letter in letters):
        plain = f"{plain}-{short_hash(text)}".lstrip("-")
    return shortened(plain, characters_max)


def derived_id(name: str) -> str:
    """Return the id for a name in NFC that is no id, such as `rover-1-f2d5xsfhtegz`. Every character counts."""
    digest = b32encode(blake2b(name.encode(), digest_size=8).digest()).decode().lower()
    slug = as_id(name, NAME_CHARACTERS_MAX)[:_DERIVED_SLUG_CHARACTERS].rstrip("-")
    return f"{slug}-{digest[:_DERIVED_HASH_CHARACTERS]}".lstrip("-")


def shortened(text: str, characters_max: int) -> str:
    """Shorten a text that is too long to its start and its end, with its hash between them."""
    if len(text) <= characters_max:
        return text
    number = short_hash(text)
    budget = characters_max - len(number) - 2
    end = int(budget * _TAIL_FRACTION)
    return f"{text[: budget - end].rstrip('-')}-{number}-{text[-end:].lstrip('-')}"


def shortened_distinct(names: Collection[str], characters_max: int) -> dict[str, str]:
    """Map each name to a distinct name of at most `characters_max` characters.

    A long name is simply truncated, unless that would make it equal to another.
    """
    starts = Counter(name[:characters_max] for name in set(names))
    return {
        name: start
        if starts[start := name[:characters_max]] == 1
        else shortened(name, characters_max)
        for name in names
    }


def short_hash(text: str) -> str:
    """Return a hash of six letters and digits. Among 1,000 texts, all hashes differ with a probability of 99.95 %."""
    normal = _normalized("NFC", text)
    digest = blake2b(normal.encode(errors="surrogatepass"), digest_size=5).digest()
    return b32encode(digest)[:6].decode().lower()


def _normalized(form: Literal["NFC", "NFKD"], text: str) -> str:
    if text.isascii():
        return text
    import unicodedata  # noqa: PLC0415 - its tables take 0.1 MB, and most names need none

    return unicodedata.normalize(form, text)

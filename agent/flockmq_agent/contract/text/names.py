"""Makes names from other names: of readings from topics, of files from kinds, of classes from long labels.

One rule for all: a name that fits stays as it is. Letters are replaced by those that look or sound alike. Where
something would be lost that may tell two names apart, a short number is added that is computed from the whole name. So
different things get different names, and each keeps its own over restarts and on all devices. Pure.

Capitals, accents, spaces and signs tell nothing apart: `Living Room` and `living-room` are both `living-room`. Callers
that may meet both say so.
"""

from __future__ import annotations

import re
from base64 import b32encode
from collections import Counter
from hashlib import blake2b
from typing import TYPE_CHECKING, Final, Literal

if TYPE_CHECKING:
    from collections.abc import Collection

__all__ = ["ID_CHARACTERS_MAX", "as_id", "number_of", "shortened", "shortened_apart"]

ID_CHARACTERS_MAX: Final = 32
"""Of an id in a topic (`flockmq_broker/topics/topic_names.py`)."""
_MICRO: Final = "\u00b5"
"""As in a unit, where the Greek letter would become the m of a thousandth."""
_END: Final = 0.5
"""The share of a long name's room that its end gets: names of one kind often differ there."""


def _alike(letters: str, others: str) -> dict[int, str]:
    return dict(zip(map(ord, letters), others.split(), strict=True))


_ALIKE: Final = {
    **_alike("øłđðæœþıħŧŋə", "o l d d ae oe th i h t n e"),
    **_alike("αβγδεζηθικλμνξοπρστυφχψω", "a v g d e z i th i k l m n x o p r s t y f ch ps o"),
    **_alike("абвгдежзиклмнопрстуфхцчшщыэюя", "a b v g d e zh z i k l m n o p r s t u f kh ts ch sh shch y e yu ya"),
    **_alike("єіґјљњћђџѓќѕў", "ye i g j lj nj c dj dz g k dz u"),
    **dict.fromkeys(map(ord, "ъь"), ""),
}  # fmt: skip
"""Letters of Latin, Greek and Cyrillic that are no ASCII letter with an accent."""


def as_id(text: str, characters_max: int = ID_CHARACTERS_MAX) -> str:
    """Return a name for a topic, with a-z, 0-9 and -. Empty if the text has only punctuation."""
    folded = text.replace(_MICRO, "u").casefold()
    letters = _normalized("NFKD", folded).translate(_ALIKE)
    known = letters.encode("ascii", "ignore").decode()
    plain = re.sub(r"[^a-z0-9]+", "-", known).strip("-")
    is_picture = not plain and not letters.isascii()
    if is_picture or any(letter.isalnum() and not letter.isascii() for letter in letters):
        plain = f"{plain}-{number_of(text)}".lstrip("-")
    return shortened(plain, characters_max)


def shortened(text: str, characters_max: int) -> str:
    """Return a text that fits: a longer one keeps its start and its end, with its number between them."""
    if len(text) <= characters_max:
        return text
    number = number_of(text)
    room = characters_max - len(number) - 2
    end = int(room * _END)
    return f"{text[: room - end].rstrip('-')}-{number}-{text[-end:].lstrip('-')}"


def shortened_apart(names: Collection[str], characters_max: int) -> dict[str, str]:
    """Return by name one that fits. A long one is cut at its end, as by release 0.3.0, if no other begins alike."""
    starts = Counter(name[:characters_max] for name in set(names))
    return {
        name: start
        if starts[start := name[:characters_max]] == 1
        else shortened(name, characters_max)
        for name in names
    }


def number_of(text: str) -> str:
    """Return six letters and digits that differ for different texts: for 1,000 of them with a chance of 99.95 %."""
    normal = _normalized("NFC", text)
    digest = blake2b(normal.encode(errors="surrogatepass"), digest_size=5).digest()
    return b32encode(digest)[:6].decode().lower()


def _normalized(form: Literal["NFC", "NFKD"], text: str) -> str:
    if text.isascii():
        return text
    import unicodedata  # noqa: PLC0415 - its tables take 0.1 MB, and most names need none

    return unicodedata.normalize(form, text)

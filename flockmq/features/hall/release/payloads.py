"""Decides whether a payload on `local/flockmq/release` asks for a release.

Any text is allowed, so `now`, `PRESS` and `checked by Anna` all release. But a switch also publishes its
state at rest, and an empty message deletes a retained value. A payload therefore has to say something, and no part of
it may say no.
"""

import re
from collections.abc import Iterator
from typing import Final

import msgspec

_NO: Final = re.compile(
    r"([a-z_]\w*\s*[=:]\s*)?['\"]?"  # as in `state=OFF`
    r"(false|f|off|no|n|low|idle|inactive|disabled?|stop|hold|cancel"
    r"|none|null|nil|nan|undefined|unknown|unavailable|offline|[-+]?0+([.,]0*)?|0x0+)['\"]?",
    re.IGNORECASE,
)
"""What switches, PLCs and dashboards publish at rest, or while they do not know their state."""


def asks_for_release(payload: bytes) -> bool:
    """Return whether a payload is text or JSON that has a value, and none that says no."""
    try:
        text = payload.decode("utf-8-sig")
    except UnicodeDecodeError:
        return False
    try:
        values = list(_values_of(msgspec.json.decode(text)))
    except (ValueError, RecursionError):
        values = [text]
    words = [word for value in values if (word := value.strip("\0 \t\r\n"))]
    return bool(words) and not any(map(_NO.fullmatch, words))


def _values_of(value: object) -> Iterator[str]:
    """Yield the texts, numbers and booleans in a JSON value."""
    if isinstance(value, dict | list):
        for member in value.values() if isinstance(value, dict) else value:
            yield from _values_of(member)
    elif value is not None:
        yield str(value)

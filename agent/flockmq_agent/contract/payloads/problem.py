"""The payload of a problem: what is wrong at a device, since when, why, and what to do."""

from typing import Annotated, Final

import msgspec
from msgspec import Meta

__all__ = [
    "BAD",
    "FAILING",
    "FOR_S_MAX",
    "LEVELS",
    "NOTE",
    "PROBLEMS_SENT_MAX",
    "TEXT_CHARACTERS_MAX",
    "Problem",
]

FAILING: Final = "failing"
"""The device cannot do its work, so clients should use another one."""
BAD: Final = "bad"
"""Something does not work."""
NOTE: Final = "note"
"""Everything works, but something should be done."""
LEVELS: Final = (FAILING, BAD, NOTE)
"""The worst first."""
FOR_S_MAX: Final = 10**10
PROBLEMS_SENT_MAX: Final = 8
"""Problems that a device tells others, with its resources. Guess."""
TEXT_CHARACTERS_MAX: Final = 300
"""Longer text is cut: the worst problems of a device take 8 KB."""

Short = Annotated[str, Meta(max_length=32)]
Text = Annotated[str, Meta(max_length=TEXT_CHARACTERS_MAX)]


class Problem(msgspec.Struct, frozen=True, gc=False, omit_defaults=True):
    """Something that needs a person."""

    kind: Short
    """What it is about, in one word, such as `sensor`."""
    what: Text
    """What is wrong."""
    level: Short = BAD
    """`failing`, `bad` or `note`."""
    device: Short = ""
    """The device that has it; empty for the one that says so, or if it is none's."""
    about: Text = ""
    """Which sensor, link and so on; it is the same problem as long as kind, device and this are the same."""
    why: Text = ""
    """The reason, as far as it is known."""
    do: Text = ""
    """What to do."""
    for_s: Annotated[int, Meta(ge=0, le=FOR_S_MAX)] = 0
    """How long there has been this problem, in seconds."""

"""Makes untrusted text safe to display."""

import re
from typing import Final

_CONTROL: Final = re.compile(r"[\x00-\x08\x0b\x0c\x0e-\x1f\x7f-\x9f]|\r(?!\n)")


def printable(text: str) -> str:
    """Escape control characters, line ends and terminal sequences, as Python would write them."""
    if text.isprintable():
        return text
    return "".join(c if c.isprintable() else c.encode("unicode_escape").decode() for c in text)


def for_terminal(output: str) -> str:
    """Escape the characters that control a terminal in a command's whole output. Lines, tabs and JSON stay intact."""
    return _CONTROL.sub(lambda match: f"\\u{ord(match[0]):04x}", output)


def one_line(text: object) -> str:
    """Return text without line breaks."""
    return " ".join(str(text).split())

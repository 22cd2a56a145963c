"""Makes untrusted text safe to display."""

__all__ = ["one_line", "printable"]


def printable(text: str) -> str:
    """Escape control characters, line ends and terminal sequences, as Python would write them."""
    if text.isprintable():
        return text
    return "".join(c if c.isprintable() else c.encode("unicode_escape").decode() for c in text)


def one_line(text: object) -> str:
    """Return text without line breaks."""
    return " ".join(str(text).split())

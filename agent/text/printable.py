"""Makes text from elsewhere safe to show."""

__all__ = ["printable"]


def printable(text: str) -> str:
    """Escape control characters, line ends and terminal sequences, as Python would write them."""
    if text.isprintable():
        return text
    return "".join(c if c.isprintable() else c.encode("unicode_escape").decode() for c in text)

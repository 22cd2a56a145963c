"""Shows what a long benchmark is doing."""

import sys

__all__ = ["progress"]


def progress(text: str) -> None:
    """Print a line to standard error, so that it does not mix with the result."""
    sys.stderr.write(f"{text}\n")

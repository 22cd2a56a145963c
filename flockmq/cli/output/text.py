"""Formats and prints lines of text, and JSON for programs."""

import sys
import time
from collections.abc import Callable
from contextlib import redirect_stdout

import msgspec

from flockmq_agent.contract.text.printable import for_terminal, printable

__all__ = [
    "count_of",
    "duration",
    "hour_text",
    "print_json",
    "print_line",
    "print_result",
    "printable",
]


def print_line(text: str) -> None:
    """Print a line without control characters, and flush it, so that a pipe gets it at once."""
    sys.stdout.write(for_terminal(text) + "\n")
    sys.stdout.flush()


def print_json(document: object) -> None:
    """Print a JSON document in one line."""
    print_line(msgspec.json.encode(document).decode())


def print_result(command: Callable[[], object], *, as_json: bool) -> None:
    """Run a command that prints text, and optionally print its result as JSON.

    Args:
        command: Runs the command and returns its result.
        as_json: Print the result as JSON, and redirect the text to standard error.
    """
    if not as_json:
        command()
        return
    with redirect_stdout(sys.stderr):
        result = command()
    print_json(result)


def count_of(number: int, noun: str) -> str:
    """Return a number with its noun: "1 device", "2 devices"."""
    return f"{number} {noun}" if number == 1 else f"{number} {noun}s"


def duration(seconds: float) -> str:
    """Format a duration in the largest suitable unit, such as `5 min`."""
    for unit, length_s in (("days", 86_400), ("h", 3_600), ("min", 60)):
        if seconds >= 2 * length_s:
            return f"{seconds / length_s:.0f} {unit}"
    return f"{seconds:.0f} s"


def hour_text(from_ms: int) -> str:
    """Format the hour that began at `from_ms` (milliseconds since 1970), in UTC."""
    return time_text(from_ms, "%H:00")


def time_text(at_ms: int, time_of_day: str = "%H:%M:%S") -> str:
    """Format a moment (milliseconds since 1970) with its date, in UTC."""
    try:
        return time.strftime(f"%Y-%m-%d {time_of_day} UTC", time.gmtime(at_ms // 1000))
    except (OverflowError, ValueError, OSError):
        return f"{at_ms} ms"

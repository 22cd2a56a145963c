"""Keeps what people have changed in a configuration that is written anew.

Beside each file is a copy of it as it was written, `mosquitto.conf.made`. What differs from that was changed by people.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from pathlib import Path

__all__ = ["MADE", "with_edits"]

MADE: Final = ".made"
"""Is added to the name of the copy."""


def with_edits(path: Path, new: str, made_before: str) -> str:
    """Return a new configuration with the changes in the present one.

    Args:
        path: The present file, if there is one.
        new: The configuration as it is written today.
        made_before: As it was written by releases that left no copy.
    """
    if not path.exists():
        return new
    copy = path.with_name(path.name + MADE)
    made = (copy.read_text() if copy.exists() else made_before).splitlines()
    present, wanted = path.read_text().splitlines(), new.splitlines()
    if present == made:
        return new
    changed = {_option(line) for line in made if line not in present}
    lines = [line for line in present if line in wanted or line not in made]
    at = 0
    for line in wanted:
        if line in lines:
            at = lines.index(line) + 1
        elif line not in made and _option(line) not in changed:
            lines.insert(at, line)
            at += 1
    return "\n".join([*lines, ""])


def _option(line: str) -> str:
    return line.strip().partition(" ")[0]

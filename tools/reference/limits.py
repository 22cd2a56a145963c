"""limits.md: the constants that `limits.toml` selects, each with its value and the reason that the code gives."""

import re
import tomllib
from collections.abc import Iterator
from pathlib import Path
from pkgutil import resolve_name
from typing import Final

from tools.reference.markdown import number, table
from tools.reference.source import declarations, described

__all__ = ["paragraphs"]

HEAD: Final = """# Limits

What exceeds a limit is refused or dropped, and the rest of the device keeps running. `flockmq status` reports it.
[keys.md](keys.md) has the ranges of keys. A *bundle* is the messages that a device sends at the same moment.
"""
BYTES: Final = {"MiB": 2**20, "MB": 10**6, "KiB": 2**10, "kB": 10**3, "bytes": 1}
MILLISECONDS: Final = {"days": 86_400_000, "h": 3_600_000, "s": 1_000, "ms": 1}
UNITS: Final = {
    "bytes": (1, BYTES),
    "ms": (1, MILLISECONDS),
    "s": (1_000, MILLISECONDS),
    "days": (86_400_000, MILLISECONDS),
}
"""By the unit in a constant's name: its size, and the units in which to show it."""


def _amount(name: str, value: float) -> str:
    """Return a value in the largest unit in which it is a whole number."""
    unit = re.search(rf"(?<!per_)(?<![a-z])({'|'.join(UNITS)})(_max|_min)?$", name.lower())
    if unit is None:
        return number(value)
    factor, sizes = UNITS[unit[1]]
    value *= factor
    return next(
        f"{number(value / size)} {word}" for word, size in sizes.items() if not value % size
    )


def _row(what: str, constants: str, beyond: str) -> tuple[str, ...]:
    path, *names = constants.split()
    owner = resolve_name(f"flockmq.{path}" if path.startswith("features.") else f"flockmq_{path}")
    values = owner() if isinstance(owner, type) else owner
    amounts = " and ".join(_amount(name, getattr(values, name)) for name in names)
    declared = [declarations(owner)[name] for name in names]
    reason = " ".join(each.docstring or each.comment for each in declared).strip()
    return what, amounts, beyond, described(constants, reason)


def paragraphs() -> Iterator[str]:
    """Yield the page."""
    yield HEAD
    sections = tomllib.loads(Path(__file__).with_suffix(".toml").read_text(encoding="utf-8"))
    for heading, limits in sections.items():
        yield f"## {heading}"
        rows = [_row(what, *entry) for what, entry in limits.items()]
        yield table(("what", "limit", "beyond it", "reason"), rows)

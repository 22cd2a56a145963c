"""The readings of all devices as rows for the page: one for each value, found by words, device and age.

Results of models are among them, unless they have many values.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Annotated, Any, Final, Literal

import msgspec

from flockmq_agent.fleet.history.limits import OWN_TIME
from flockmq_agent.http.page.limits import QUIET_S, ROWS_MAX, SEARCH_MESSAGES, SHOWN_CHARACTERS
from flockmq_agent.world.values.paths import entries, leaves, results_of
from flockmq_agent.world.values.units import unit_of

if TYPE_CHECKING:
    from collections.abc import Collection, Iterator

    from flockmq_agent.world.snapshot import Snapshot

__all__ = ["AskReadings", "find_readings"]

KINDS: Final = ("sensor", "inference", "hourly", "count")
_TIMES: Final = frozenset({OWN_TIME, "from_ms"})
CHOSEN_MAX: Final = 24
"""Values that a reader chooses to see first. More fill a screen (guess)."""
_EXACT_MAX: Final = 2**53
"""Larger whole numbers are sent as text, since browsers would round them."""


class AskReadings(msgspec.Struct, frozen=True):
    """A question about readings."""

    find: str = ""
    """Words that are in the device, the reading, the field or the value."""
    device: str = ""
    """Only those of one device."""
    only: Literal["", "quiet"] = ""
    """quiet: only readings that no longer come."""
    paths: Annotated[tuple[str, ...], msgspec.Meta(max_length=CHOSEN_MAX)] = ()
    """If not empty: only these values."""
    rows: Annotated[int, msgspec.Meta(ge=1, le=ROWS_MAX)] = 100
    """How many values are returned at most."""


async def find_readings(
    world: Snapshot, ask: AskReadings, now_ns: int, recorded: Collection[str] = ()
) -> dict[str, Any]:
    """Return the values that fit a question.

    `rows` has path, value and age in milliseconds of each, `units` those that are known, by path, `more` the number of
    values without a row, and `devices` all devices that have readings.

    Args:
        world: The newest values.
        ask: The question.
        now_ns: The monotonic time.
        recorded: Paths of values with a history. Those that were not heard since the start come last, without a value.
    """
    words = ask.find.lower().split()
    heard = set()
    rows: list[tuple[str, Any, int | None]] = []
    more, devices = 0, set()
    found = ((kind, *entry) for kind in KINDS for entry in _sorted(world, kind))
    for number, (kind, device, name, message, heard_ns) in enumerate(found):
        if number % SEARCH_MESSAGES == SEARCH_MESSAGES - 1:
            await asyncio.sleep(0)  # others' turn
        if kind == "sensor":
            devices.add(device)
        age_ms = None if heard_ns is None else max(0, now_ns - heard_ns) // 1_000_000
        is_quiet = age_ms is not None and age_ms > QUIET_S * 1_000
        begin = f"{kind}/{name}" if kind == "count" else f"{kind}/{device}/{name}/"
        heard.add(begin)
        if ask.device not in {"", device} or (ask.only and not is_quiet):
            continue
        values = results_of(message) if kind == "inference" else leaves(message, items=True)
        for field, value in values:
            if field in _TIMES:
                continue
            path = begin + field
            if ask.paths and path not in ask.paths:
                continue
            shown = _shown(value)
            if words and not _has_all(f"{path} {shown}".lower(), words):
                continue
            if len(rows) < ask.rows:
                rows.append((path, shown, age_ms))
            else:
                more += 1
    for path in sorted(recorded):
        kind, device, *rest = path.split("/", 3)
        if (path if kind == "count" else f"{kind}/{device}/{rest[0]}/") in heard:
            continue
        if ask.paths and path not in ask.paths:
            continue
        if kind == "sensor":
            devices.add(device)
        if ask.device in {"", device} and _has_all(path.lower(), words):
            rows.append((path, None, None))
    more += max(0, len(rows) - ask.rows)
    rows = rows[: ask.rows]
    units = {path: unit for path, *_ in rows if (unit := _unit(path))}
    return {"rows": rows, "units": units, "more": more, "devices": sorted(devices)}


def _unit(path: str) -> str | None:
    """Return the unit of a reading's value."""
    kind, *_, field = path.split("/", 3)
    return unit_of(field)[0] if kind == "sensor" else None


def _sorted(world: Snapshot, kind: str) -> Iterator[tuple[str, str, Any, int | None]]:
    """Return the messages of a kind in the order of their names, so that rows keep their place."""
    return iter(sorted(entries(world, kind), key=lambda entry: entry[:2]))


def _has_all(text: str, words: list[str]) -> bool:
    return all(word in text for word in words)


def _shown(value: Any) -> Any:
    """Return a value as the page shows it: a number or truth value as it is, all else as short text."""
    if isinstance(value, int | float) and -_EXACT_MAX < value < _EXACT_MAX:
        return value
    text = value if isinstance(value, str) else msgspec.json.encode(value).decode()
    return text if len(text) <= SHOWN_CHARACTERS else f"{text[:SHOWN_CHARACTERS]}…"

"""The readings of all devices as table rows for the page: one row per value, filtered by words, device and age.

Model results are included, unless they have many values.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Annotated, Any, Final, Literal

import msgspec

from flockmq.features.history.limits import OWN_TIME
from flockmq.features.http.page.limits import QUIET_S, ROWS_MAX, SEARCH_MESSAGES, SHOWN_CHARACTERS
from flockmq.features.http.page.search import word_matcher
from flockmq_agent.world.values.paths import PathEntry, entries, leaves, results_of
from flockmq_agent.world.values.units import unit_of

if TYPE_CHECKING:
    from collections.abc import Collection, Iterator

    from flockmq_agent.world.snapshot import Snapshot

KINDS: Final = ("sensor", "inference", "hourly", "count")
_TIMES: Final = frozenset({OWN_TIME, "from_ms"})
CHOSEN_MAX: Final = 24
"""Maximum number of values that a user can pin to the top. An estimate of how many fill a screen."""
_EXACT_MAX: Final = 2**53
"""Larger integers are sent as strings, because browsers would round them."""


class ReadingsQuery(msgspec.Struct, frozen=True):
    """A query for readings."""

    find: str = ""
    """Words that must occur in the device, the reading's name, the field or the value."""
    device: str = ""
    """If not empty, only readings of this device are returned."""
    only: Literal["", "quiet"] = ""
    """With `quiet`, only readings that have stopped arriving are returned."""
    paths: Annotated[tuple[str, ...], msgspec.Meta(max_length=CHOSEN_MAX)] = ()
    """If not empty, only values with these paths are returned."""
    rows: Annotated[int, msgspec.Meta(ge=1, le=ROWS_MAX)] = 100
    """Maximum number of values to return."""


async def find_readings(
    world: Snapshot, ask: ReadingsQuery, now_ns: int, recorded: Collection[str] = ()
) -> dict[str, Any]:
    """Return the values that match a query.

    In the result, `rows` has the path, value and age in milliseconds of each match, `units` the known units by path,
    `more` the number of matches beyond the row limit, and `devices` all devices that have readings.

    Args:
        world: The snapshot with the newest values.
        ask: The query.
        now_ns: Monotonic time.
        recorded: Paths of values with a history. Those not received since the start come last, without a value.
    """
    matches = word_matcher(ask.find)
    heard = set()
    rows: list[tuple[str, Any, int | None]] = []
    more, devices = 0, set()
    messages = ((kind, *entry) for kind in KINDS for entry in _sorted(world, kind))
    for number, (kind, device, name, message, _, published_ns) in enumerate(messages):
        if number % SEARCH_MESSAGES == SEARCH_MESSAGES - 1:
            await asyncio.sleep(0)  # yield to the event loop
        if kind == "sensor":
            devices.add(device)
        age_ms = None if published_ns is None else max(0, now_ns - published_ns) // 1_000_000
        is_quiet = age_ms is not None and age_ms > QUIET_S * 1_000
        prefix = f"{kind}/{name}" if kind == "count" else f"{kind}/{device}/{name}/"
        heard.add(prefix)
        if ask.device not in {"", device} or (ask.only and not is_quiet):
            continue
        values = results_of(message) if kind == "inference" else leaves(message, items=True)
        for field, value in values:
            if field in _TIMES:
                continue
            path = prefix + field
            if ask.paths and path not in ask.paths:
                continue
            shown = shown_value(value)
            if ask.find and not matches(f"{path} {shown}"):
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
        if ask.device in {"", device} and matches(path):
            rows.append((path, None, None))
    more += max(0, len(rows) - ask.rows)
    rows = rows[: ask.rows]
    units = {path: unit for path, *_ in rows if (unit := _unit(path))}
    return {"rows": rows, "units": units, "more": more, "devices": sorted(devices)}


def _unit(path: str) -> str | None:
    """Return the unit of a reading's value."""
    kind, *_, field = path.split("/", 3)
    return unit_of(field)[0] if kind == "sensor" else None


def _sorted(world: Snapshot, kind: str) -> Iterator[PathEntry]:
    """Return the messages of a kind sorted by device and name, so that the order of rows is stable."""
    return iter(sorted(entries(world, kind), key=lambda entry: entry[:2]))


def shown_value(value: Any) -> Any:
    """Format a value for the page: numbers and booleans unchanged, anything else as a short string."""
    if isinstance(value, int | float) and -_EXACT_MAX < value < _EXACT_MAX:
        return value
    text = value if isinstance(value, str) else msgspec.json.encode(value).decode()
    return text if len(text) <= SHOWN_CHARACTERS else f"{text[:SHOWN_CHARACTERS]}…"

"""Value paths: how rules, model inputs, the history and the status page address values in a `Snapshot`.

A path is the topic below `flock/v1/{site}/`, then a field, as in `sensor/pump/motor/rms`.
docs/reference/paths.md describes the language. `floor_values.py` derives the values of a floor, `fleet_values.py` has
shared state, settings and retained values, and `views/aggregates.py` has the functions.

Missing and null values do not match. An invalid path raises `ValuePathError`, whose message is one sentence with the
remedy. This module does no I/O and keeps no state.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping
from itertools import islice
from typing import TYPE_CHECKING, Any, Final, NamedTuple, TypeAlias

import msgspec

from flockmq_agent.contract.limits import STATE_AGE_MAX_MS
from flockmq_agent.contract.messages import CLASSES, Inference
from flockmq_agent.contract.typed_names import NAME_WORDS, id_for, read_name
from flockmq_agent.world.kinds.registry import KINDS
from flockmq_agent.world.values.fleet_values import FLEET_PATHS
from flockmq_agent.world.values.floor_values import FIELD_FORMS, FloorField, FloorMoment, read_field
from flockmq_agent.world.views.aggregates import (
    FUNCTIONS,
    AggregateValues,
    RunningStatistics,
    number_in,
)
from flockmq_agent.world.views.fields import value_at
from flockmq_agent.world.views.tables import TableQuery
from flockmq_agent.world.views.view import last_measured
from flockmq_broker.api.topics import is_id

if TYPE_CHECKING:
    from flockmq_agent.world.reducer import World
    from flockmq_agent.world.snapshot import Snapshot
    from flockmq_agent.world.views.view import Heard

FLEET: Final = "fleet"
"""Placeholder for the device of a value that belongs to no device, such as a total."""
DEVICE: Final = "{device}"
"""Stands for the id of the device that reads a path."""
PATH_CHARACTERS_MAX: Final = 256
"""Maximum length of a path, of which ids and names take at most 140 characters. An estimate."""
LEAVES_MAX: Final = 256
"""Maximum fields listed for one message. A reading of 64 KB could have 10,000."""
ITEMS_MAX: Final = 16
"""Maximum length of an array whose items are listed as separate values. A longer array is a series, such as a spectrum.
An estimate."""
SHOWN_MAX: Final = 6
"""Maximum fields listed in the text of a problem."""

RESULTS_MAX: Final = 8
"""Maximum values in a model's results that are listed individually. More are a series or features. An estimate."""

_KINDS: Final = [name for name, row in CLASSES.items() if row.path]
_NAMED: Final = {name for name in _KINDS if "DEVICE/NAME" in CLASSES[name].path}
"""The kinds whose paths have both a device and a name."""
_TYPED: Final = frozenset({"sensor", "count"})
"""The topic classes whose names in paths may be free text, and need not be valid ids."""
_CALL: Final = re.compile(
    r"(\w+) *\( *(.*?) *(?:, *([+-]?(?:\d{1,30}(?:\.\d*)?|\.\d+)(?:[eE][+-]?\d\d?)?) *)?\)"
)
"""Matches a function call such as `mean(PATH, 0)`, and captures the function, the path and the optional default."""
Steps: TypeAlias = tuple[str | int, ...]
"""The location of a nested value: field names and array indices."""


class ValuePathError(ValueError):
    """A text is not a valid value path. The message is one sentence with the remedy."""


class PathMatch(NamedTuple):
    """A value that a path matches at one moment."""

    device: str
    """The device that published the value; `FLEET` for a total."""
    name: str
    """The name of the reading, model, neighbour or count. For status and resources, the name of that kind."""
    value: Any
    """The value, with one of JSON's types: number, text, boolean, array or object."""
    age_ns: int | None
    """Time since the message arrived; None for a retained value, which is valid until it is replaced."""

    def is_fresh(self, fresh_ms: int) -> bool:
        """Return whether the value is at most this old."""
        return (self.age_ns or 0) <= fresh_ms * 1_000_000


class PathEntry(NamedTuple):
    """A message in the world, with the device and name under which paths address it."""

    device: str
    name: str
    message: Any
    received_ns: int | None
    """When the message arrived; None if it is retained."""
    published_ns: int | None = None
    """The monotonic time from which the message's age counts; None if the message is retained."""

    def value(self, field: str) -> Any:
        """Return the value of a field; None if there is none."""
        return value_at(self.message, field)


class ValuePath(NamedTuple):
    """A path, as `parse_path` returns it. `str(path)` is its text."""

    kind: str
    """The topic's class, such as `sensor`."""
    device: str
    """A device id, or `+` for any device."""
    name: str
    """A name, or `+` for any name. For a floor, its frame; for a retained value, its topic; for a record, table and
    key."""
    field: str
    """The field, with dots for nested fields; empty for a count."""
    function: str = ""
    """The function that combines the values; empty if there is none."""
    default: float | None = None
    """The function's result while it has no values."""

    def __str__(self) -> str:
        """Return the text that `parse_path` reads."""
        if self.function:
            default = "" if self.default is None else f", {self.default:.15g}"
            return f"{self.function}({self.argument}{default})"
        if self.is_fleet_value:
            mark = "#" if self.kind == "retained" else "/"
            return f"{self.kind}/{self.name}{mark if self.field else ''}{self.field}"
        if self.kind == "count":
            return f"count/{self.name}"
        if self.kind == "floor":
            return f"floor/{self.name}/{self.field}"
        name = f"{self.name}/" if self.kind in _NAMED else ""
        return f"{self.kind}/{self.device}/{name}{self.field}"

    @property
    def is_regular(self) -> bool:
        """Whether the path's values are published periodically, not only when they change."""
        return not self.is_fleet_value and CLASSES[self.kind].is_regular

    @property
    def is_fleet_value(self) -> bool:
        """Whether no single message carries the value, so that its reader must look it up after each change.

        A `ValuesChangedEvent` announces that. For a function of messages, each message on its topics does so, too.
        """
        return self.kind in FLEET_PATHS or bool(self.function)

    @property
    def argument(self) -> ValuePath:
        """The path without its function."""
        return self._replace(function="", default=None)

    @property
    def combines_messages(self) -> bool:
        """Whether the path is a function of the values that messages carry."""
        return bool(self.function) and self.kind not in FLEET_PATHS

    @property
    def has_wildcard(self) -> bool:
        """Whether the path may match several values."""
        return not self.function and "+" in {self.device, self.name.rpartition("/")[2]}

    @property
    def table_query(self) -> TableQuery:
        """The table, record key and field that this path reads, if it is a `table/` path."""
        table, _, key = self.name.partition("/")
        return TableQuery(table, key, self.field)

    def is_unwritten(self, world: Snapshot) -> bool:
        """Return whether the path reads shared state that nobody is known to have written."""
        if self.kind == "count" and self.name == "+":
            return bool(self.function) and not world.counts
        field = KINDS[self.kind].field if self.kind in KINDS else ""
        return bool(field) and self.name.partition("/")[0] not in getattr(world, field)

    def watch(self, world: World) -> None:
        """Make a world include the path's retained or table value in its snapshots. Call this before its start."""
        if self.kind == "retained":
            world.retained.watch(self.name)
        elif self.kind == "table":
            world.tables.watch(self.table_query)

    @property
    def floor_field(self) -> FloorField | None:
        """The parsed field of a floor path; None for other paths."""
        return read_field(self.field) if self.kind == "floor" else None

    def topic_filter(self, site: str) -> str:
        """Return the MQTT topic filter for the messages that carry the path's values. A fleet value has none."""
        if self.kind == "floor":
            return f"flock/v1/{site}/tracks/+/+"
        device = "+" if self.kind == "count" else self.device
        level = "+" if self.name == "+" else id_for(self.name)
        name = f"/{level}" if self.kind in {*_NAMED, "count"} else ""
        return f"flock/v1/{site}/{self.kind}/{device}{name}"

    def matches(self, device: str, name: str) -> bool:
        """Return whether the path matches this device and name."""
        return self.device in {"+", device} and self.name in {"+", name}

    def find(
        self, world: Snapshot, now_ns: int, fresh_ms: int = STATE_AGE_MAX_MS
    ) -> Iterator[PathMatch]:
        """Yield the values that the path currently matches, in the order in which they first appeared.

        A function leaves out the values that are older than `fresh_ms`.
        """
        if self.function:
            result = self._statistics(world, now_ns, fresh_ms).result(self.function)
            if result is None and (result := self.default) is None and self._is_zero_if_empty:
                result = 0
            if result is not None:
                yield PathMatch(FLEET, self.function, result, None)
            return
        if (field := self.floor_field) is not None:
            derived = FloorMoment(world.floors, self.name, world.device, now_ns).value(field)
            if derived is not None:
                yield PathMatch(self.device, self.name, derived, None)
            return
        if self.is_fleet_value:
            value = FLEET_PATHS[self.kind].find(world, self.name, self.field, now_ns)
            if value is not None:
                yield PathMatch(self.device, self.name, value, None)
            return
        for device, name, message, _, published_ns in self._entries(world):
            value = value_at(message, self.field)
            if value is not None:
                yield PathMatch(
                    device, name, value, None if published_ns is None else now_ns - published_ns
                )

    def living_matches(self, world: Snapshot, now_ns: int) -> Iterator[PathMatch]:
        """Yield the values of live devices that the path matches, before its aggregate function is applied."""
        matches = self.last_matches(world, now_ns)
        return (match for match in matches if world.is_up(match.device, now_ns))

    def last_matches(self, world: Snapshot, now_ns: int) -> Iterator[PathMatch]:
        """Return what the path matches without its function, with the last measured value in place of a failed one."""
        if self.kind == "sensor":
            return self.last_measurements(world.all_readings, now_ns)
        return self.argument.find(world, now_ns)

    def last_measurements(
        self, readings: Mapping[tuple[str, str], Heard[Any]], now_ns: int
    ) -> Iterator[PathMatch]:
        """Yield the `last_matches` of a `sensor/` path, which need only the readings of a world."""
        named = self.device, self.name
        for device, name in (
            [key for key in readings if self.matches(*key)] if "+" in named else [named]
        ):
            if (reading := readings.get((device, name))) is None:
                continue
            last = last_measured(reading, self.field)
            value = value_at(reading.message, self.field) if last is None else last.message
            if value is not None:
                yield PathMatch(device, name, value, now_ns - (last or reading).published_ns)

    def fresh_matches(self, world: Snapshot, now_ns: int, fresh_ms: int) -> Iterator[PathMatch]:
        """Yield the values that a function combines: those of living devices that are at most `fresh_ms` old."""
        return (match for match in self.living_matches(world, now_ns) if match.is_fresh(fresh_ms))

    def explain_unused(self, world: Snapshot) -> str:
        """Explain why a function uses none of the existing messages or records; empty if it uses some or none exist.

        A default or a 0 would otherwise hide a misspelt field.
        """
        # A name may have a star, so such a path cannot be refused.
        has_star = "*" in self.name and self.kind in {"table", *_TYPED}
        if has_star and (self.is_unwritten(world) or not any(self.argument.find(world, 0))):
            return f"nothing is named {self.name}, and * is not a wildcard; write + for any key, reading or counter"
        if not self.function or not self.field:
            return ""
        if self.kind == "table":
            table, key, *_ = query = self.table_query
            # A count of the records with a field, such as the claimed ones, may well be 0.
            if key != "+" or self.function == "count" or table not in world.tables:
                return ""
            has_numbers = world.table_values.get(query, AggregateValues()).sum is not None
            return (
                ""
                if has_numbers
                else f"no record of the table {table} has a number as {self.field}"
            )
        why = ""
        # A wildcard also matches many messages with other fields.
        for candidate in (
            self._entries(world) if self.combines_messages and self.name != "+" else ()
        ):
            value, source = candidate.value(self.field), f"{candidate.device}/{candidate.name}"
            if self.kind == "sensor" and last_measured(
                world.all_readings[candidate[:2]], self.field
            ):
                return ""  # the field exists, and the status names its failure
            if value is None:
                why = why or f"{source} {missing_field_text(self.field, candidate.message)}"
            elif self.function != "count" and number_in(value) is None:
                why = why or f"{self.field} of {source} is not a number"
            else:
                return ""
        return why

    @property
    def _is_zero_if_empty(self) -> bool:
        """Whether the aggregate of no values is 0. A sum of readings is not, since a silent meter is not at zero."""
        return self.function == "count" or (
            self.function == "sum" and self.kind in {"table", "count"}
        )

    def _statistics(self, world: Snapshot, now_ns: int, fresh_ms: int) -> AggregateValues:
        if self.kind == "table" and (query := self.table_query).key == "+":
            statistics: AggregateValues = world.table_values.get(query, AggregateValues())
            return statistics
        matches = self.fresh_matches(world, now_ns, fresh_ms)
        return RunningStatistics(match.value for match in matches).frozen()

    def _entries(self, world: Snapshot) -> Iterable[PathEntry]:
        """Return the matching messages. A path without `+` needs only one lookup."""
        if self.kind == "count" and self.name != "+":
            return (entry(self.kind, self.name, world.counts.get(self.name, 0)),)
        if self.kind in _NAMED and "+" not in {self.device, self.name}:
            stored = mapping_of_kind(world, self.kind).get((self.device, self.name))
            return () if stored is None else (entry(self.kind, (self.device, self.name), stored),)
        return (
            candidate
            for candidate in entries(world, self.kind)
            if self.matches(candidate[0], candidate[1])
        )


def parse_path(text: str, device: str = "") -> ValuePath:
    """Parse a value path, with a device's id in place of `{device}`.

    Raises:
        ValuePathError: The text is not a valid path.
    """
    text = text.strip().replace(DEVICE, device or DEVICE)
    shown = text if len(text) <= 64 else f"{text[:64]}..."
    if len(text) > PATH_CHARACTERS_MAX:
        raise ValuePathError(f"{shown} is longer than {PATH_CHARACTERS_MAX} characters; shorten it")
    if "(" not in text.partition("/")[0]:
        path = _parse_without_function(text, shown)
        if path.kind == "table" and path.has_wildcard:
            raise ValuePathError(f"{shown} selects all records; combine them, as in count({shown})")
        return path
    if (call := _CALL.fullmatch(text)) is None or call[1] not in FUNCTIONS:
        raise ValuePathError(
            f"{shown} is not a valid function; write F(PATH) or F(PATH, NUMBER), where F is {', '.join(FUNCTIONS)}"
        )
    path = _parse_without_function(call[2], shown)
    if "," in path.field or (
        path.kind in {"count", "table"} and "," in path.name and not path.field
    ):
        # Names may have commas, but this one more likely stands before a default that is no number.
        raise ValuePathError(f"{shown} has a comma in its path; write one number as the default")
    if path.kind == "floor":
        raise ValuePathError(
            f"{shown} applies a function to a floor/ path, which is not supported; write the path alone"
        )
    if path.kind == "table" and not (path.field or path.has_wildcard):
        raise ValuePathError(
            f"{shown} specifies neither a field nor all records; write {FLEET_PATHS['table'].forms}"
        )
    return path._replace(function=call[1], default=None if call[3] is None else float(call[3]))


def _parse_without_function(text: str, shown: str) -> ValuePath:
    kind, _, rest = text.partition("/")
    if kind in FLEET_PATHS:
        if (parts := FLEET_PATHS[kind].split(rest)) is None:
            raise ValuePathError(f"{shown} is not a valid path; write {FLEET_PATHS[kind].forms}")
        return ValuePath(kind, FLEET, *parts)
    if kind == "flock":
        raise ValuePathError(f"{shown} is a whole topic; write only what follows flock/v1/SITE/")
    if kind not in _KINDS:
        raise ValuePathError(
            f'{shown} begins with "{kind[:32]}"; begin with one of {", ".join([*_KINDS, *FLEET_PATHS])}'
        )
    form = f"{kind}/{CLASSES[kind].path}"
    slashes = (
        -1 if kind == "count" else form.count("/")
        # Further slashes belong to the field name, as in `l/min`.
    )
    levels = text.split("/", slashes)[1:]
    if "#" in levels:
        raise ValuePathError(f"{shown} has a #; write + for any device or name, and then the field")
    if len(levels) != form.count("/"):
        raise ValuePathError(f"{shown} has {len(levels) + 1} levels; write {form}")
    field = "" if kind == "count" else levels.pop()
    if kind in _TYPED and levels[-1] != "+":
        if not (name := read_name(levels[-1])):
            raise ValuePathError(
                f'{shown}: "{levels[-1]}" is not a valid name; write {NAME_WORDS}, or + for any'
            )
        levels[-1] = name
    for level in levels[: -1 if kind in _TYPED else None]:
        if level != "+" and not is_id(level):
            raise ValuePathError(
                f'{shown}: "{level}" is not a valid name; write 1 to 32 characters of a-z, 0-9 and -, or + for any'
            )
    if kind != "count" and ("+" in field.split(".") or "" in field.split(".")):
        raise ValuePathError(
            f"{shown} does not specify a field; write {form}, with dots for nested fields"
        )
    if kind == "floor" and levels[0] == "+":
        raise ValuePathError(f"{shown} has a + for the frame; write the frame of [floor]")
    if kind == "floor" and read_field(field) is None:
        raise ValuePathError(f"{shown} is not a value of a floor; write {FIELD_FORMS}")
    if kind in {"count", "floor"}:
        return ValuePath(kind, FLEET, levels[0], field)
    return ValuePath(kind, levels[0], levels[1] if kind in _NAMED else kind, field)


def entries(world: Snapshot, kind: str) -> Iterator[PathEntry]:
    """Yield all messages of a kind that have values."""
    for key, stored in mapping_of_kind(world, kind).items():
        yield entry(kind, key, stored)


def mapping_of_kind(world: Snapshot, kind: str) -> Mapping[Any, Any]:
    """Return the snapshot's mapping for one kind of message. Only `entry` interprets its keys.

    An unchanged message is the same object in successive snapshots, and so is an unchanged mapping.
    """
    mapping: Mapping[Any, Any] = getattr(world, CLASSES[kind].field)
    return mapping


def entry(kind: str, key: Any, stored: Any) -> PathEntry:
    """Convert one item of `mapping_of_kind` to a `PathEntry`."""
    if kind == "count":
        return PathEntry(FLEET, key, stored, None)
    device, name = key if kind in _NAMED else (key, kind)
    received_ns: int | None = getattr(stored, "heard_ns", None)
    if received_ns is None:
        return PathEntry(device, name, stored, None)
    return PathEntry(device, name, stored.message, received_ns, stored.published_ns)


def leaves(message: Any, *, items: bool = False) -> Iterator[tuple[str, Any]]:
    """Yield the dotted name and the value of each leaf field of a message; at most `LEAVES_MAX`.

    Of `{"a.b": 1, "a": {"b": 2}}` only the first is listed, since that is what the path `a.b` finds.

    Args:
        message: The message.
        items: Whether to list the items of arrays with at most `ITEMS_MAX` items as separate fields.
    """
    left = LEAVES_MAX
    for steps, value in walk(message, ITEMS_MAX if items else -1):
        field = ".".join(map(str, steps))
        if value is not None and (len(steps) < 2 or value_at(message, field) is value):
            yield field, value
            if not (left := left - 1):
                return


def walk(value: Any, items_max: int = -1, steps: Steps = ()) -> Iterator[tuple[Steps, Any]]:
    """Yield the location and value of each leaf. Arrays with up to `items_max` items are expanded."""
    inner: Iterable[tuple[Any, Any]]
    if isinstance(value, Mapping):
        inner = value.items()
    elif isinstance(value, msgspec.Struct):
        inner = msgspec.structs.asdict(value).items()
    elif isinstance(value, list | tuple) and len(value) <= items_max:
        inner = enumerate(value)
    else:
        yield steps, value
        return
    for step, child in inner:
        yield from walk(child, items_max, (*steps, step))


def similar_paths(path: ValuePath, world: Snapshot) -> Iterator[str]:
    """Yield existing paths to suggest for a path that matches nothing.

    The suggestions come from the same message if it exists, else from the same device, else from any device.
    """
    path = path.argument
    if path.kind == "table":
        return
    if path.is_fleet_value:
        whole = FLEET_PATHS[path.kind].find(world, path.name, "", 0)
        yield from (str(path._replace(field=field)) for field, _ in leaves(whole))
        return
    candidates = [] if path.kind == "floor" else list(entries(world, path.kind))
    same_device = [candidate for candidate in candidates if candidate.device == path.device]
    same_message = [candidate for candidate in same_device if candidate.name == path.name]
    for device, name, message, *_ in same_message or same_device or candidates:
        for field, _value in leaves(message):
            yield str(path._replace(device=device, name=name, field=field))


def missing_field_text(field: str, message: Any) -> str:
    """Return a text which says that a message lacks a field, and lists the fields that it has."""
    return f"has no {field}; it has {fields_in(message)}"


def fields_in(message: Any) -> str:
    """Return a human-readable list of a message's first fields."""
    return ", ".join(name for name, _ in islice(leaves(message), SHOWN_MAX)) or "nothing"


def results_of(inference: Inference) -> list[tuple[str, Any]]:
    """Return the values in a model's results, as `leaves` does; none if there are more than `RESULTS_MAX`."""
    results = list(islice(leaves(inference.outputs, items=True), RESULTS_MAX + 1))
    if len(results) > RESULTS_MAX:
        return []
    return [
        (f"outputs.{field}", value)
        for field, value in results
        if not isinstance(value, list | tuple)
    ]

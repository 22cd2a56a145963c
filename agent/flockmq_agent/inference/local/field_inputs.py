"""Fills a model's inputs from values of the fleet, by settings alone.

    [model]
    name = "vibration"

    [model.inputs]
    state = "sensor/hall/door/state"
    window = { of = "sensor/hall/window/contact", on = "closed", off = "open" }
    room = { value = "{device}" }
    X = { last = 64, of = ["sensor/pump/motor/rms", "sensor/pump/motor/peak"] }

Each input of the model has a list of values, or one. A path (`flockmq_agent/world/values/paths.py`) leads to a number,
to true or false, which count as 1 and 0 unless `on` and `off` name them, to text, or to an array of these, which gives
all its values. `value` is always the same. `last` has a window of readings (`windows.py`). The model runs whenever a
message with one of the values arrives.

Without each of its values the model does not run: nothing is made up for one that is missing, null or of another type.
The same holds if one is older than `state_age_max_ms` in `[model]`. `flockmq status` names it.
"""

from __future__ import annotations

import math
import time
from itertools import islice
from typing import TYPE_CHECKING, Any, Final, NamedTuple, TypeAlias

from flockmq_agent.contract.errors import ConfigError
from flockmq_agent.inference.engine.results import InputRefused
from flockmq_agent.inference.engine.tensors.named_arrays import checked, flat, renamed, wrong_names
from flockmq_agent.inference.local.windows import (
    VALUES_MAX,
    LastReadings,
    SpacedReadings,
    Window,
    message_of,
)
from flockmq_agent.world.values.paths import PathInvalid, ValuePath, near, parse_path

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence

    from flockmq_agent.core.interfaces.backend import TensorInfo
    from flockmq_agent.world.snapshot import Snapshot
    from flockmq_broker.topics.delivered import Delivered

__all__ = ["ValueFields", "make"]

PATHS_MAX: Final = 1_000
"""Of all inputs together. A longer row of values comes as an array, under one path. Guess."""
STEP_S_MAX: Final = 86_400
NEAR_MAX: Final = 3
"""Paths that a message proposes."""
EXAMPLE: Final = 'inputs = { float_input = ["sensor/pump/motor/rms"] }'
WINDOW_EXAMPLE: Final = '{ last = 64, of = ["sensor/pump/motor/rms"] }'
NAMES_EXAMPLE: Final = '{ of = "sensor/hall/window/contact", on = "closed", off = "open" }'
DEVICE: Final = "{device}"
"""Stands for this device's id in a fixed text."""


class Newest(NamedTuple):
    """The newest value at a path."""

    path: ValuePath
    names: tuple[str, ...] = ()
    """Texts that stand for false and true; empty if there are none."""


Part: TypeAlias = Newest | Window | float | str
"""Some values of an input: the newest at a path, a window of readings, or always the same."""


class ValueFields:
    """Features that are values of the fleet.

    Args:
        inputs: The parts of each input, by its name in the model's file.
    """

    horizon_s = 0.0

    def __init__(self, inputs: Mapping[str, Sequence[Part]]) -> None:
        self._inputs = inputs
        self.paths = tuple(dict.fromkeys(_paths(inputs)))
        self._world: Snapshot | None = None
        self._oldest_ns = 0
        self.oldest = ""
        """Names the oldest value in `inputs`."""
        self._fitted: Sequence[TensorInfo] | None = None
        self._tensors: dict[str, TensorInfo] = {}
        self._texts: set[str] = set()
        """The inputs that take text."""

    def note(self, observation: object, world: Snapshot) -> None:
        """Take in the world just before the model runs."""
        del observation
        self._world = world

    def fit(self, tensors: Sequence[TensorInfo]) -> None:
        """Take in the inputs of the model that is about to run.

        Raises:
            InputRefused: They have other names than in the settings.
        """
        if tensors is self._fitted:
            return
        self._fitted = None
        self._inputs = renamed(self._inputs, tensors)
        wrong = wrong_names(self._inputs, tensors)
        if wrong:
            raise InputRefused(wrong)
        self._tensors = {tensor.name: tensor for tensor in tensors}
        self._texts = {tensor.name for tensor in tensors if tensor.is_text}
        self._fitted = tensors

    def inputs(self) -> dict[str, Any]:
        """Return the values of each input, of one row unless a window gives several.

        Raises:
            InputRefused: A value is missing, or has another type than the model takes.
        """
        self._oldest_ns = 0
        now_ns = time.monotonic_ns()
        found: dict[str, Any] = {}
        for name, parts in self._inputs.items():
            if len(parts) == 1 and isinstance(parts[0], Window):
                found[name] = self._values(name, parts[0], now_ns, alone=True)
            else:
                found[name] = [
                    value for part in parts for value in self._values(name, part, now_ns)
                ]
        return found

    def missing(self, world: Snapshot) -> str:
        """Describe a path at which there is no value, and what is there instead; empty if all have one."""
        now_ns = time.monotonic_ns()
        for name, parts in self._inputs.items():
            for path in _paths({name: parts}):
                if next(path.find(world, now_ns), None) is None:
                    others = ", ".join(islice(near(path, world), NEAR_MAX))
                    return (
                        f"inputs.{name}: there is no value at {path}; publish one, or correct the path"
                        + (f", since there is {others}" if others else "")
                    )
        return ""

    def state_age_ns(self) -> int:
        """Return the age of the oldest value in `inputs`."""
        return self._oldest_ns

    def _values(self, name: str, part: Part, now_ns: int, *, alone: bool = False) -> Any:
        """Return the values of a part. Raises InputRefused."""
        if isinstance(part, Window):
            values = part.values(self._tensors.get(name), alone=alone)
            self._note_age(f"a reading in the window of {part.paths[0]}", part.age_ns(now_ns))
            return values
        if not isinstance(part, Newest):
            return [part]
        path = part.path
        found = None if self._world is None else next(path.find(self._world, now_ns), None)
        place, is_text = f"inputs.{name}", name in self._texts
        values = flat(place, path, None if found is None else found.value, part.names)
        if found is not None:
            self._note_age(str(path), found.age_ns or 0)
        return [checked(place, path, value, is_text=is_text) for value in values]

    def _note_age(self, name: str, age_ns: int) -> None:
        if age_ns > self._oldest_ns:
            self._oldest_ns, self.oldest = age_ns, name


class WindowFields(ValueFields):
    """Features with windows of readings, which need each message."""

    def __init__(self, inputs: Mapping[str, Sequence[Part]]) -> None:
        super().__init__(inputs)
        parts = [part for parts in inputs.values() for part in parts]
        self._windows = [part for part in parts if isinstance(part, Window)]
        self._newest = {message_of(part.path) for part in parts if isinstance(part, Newest)}
        """The messages of which only the newest values count."""

    def hear(self, messages: Sequence[Delivered], world: Snapshot) -> bool:
        """Take in messages with values, in order. Return whether the model should run."""
        now_ns = time.monotonic_ns()
        runs = False
        for message in messages:
            name = message.topic.split("/", 3)[-1]
            heard = [window.hear(name, message.payload, now_ns) for window in self._windows]
            runs = runs or name in self._newest or any(heard)
        looked = [window.look(world, now_ns) for window in self._windows]
        return runs or any(looked)


def _paths(inputs: Mapping[str, Sequence[Part]]) -> Iterator[ValuePath]:
    """Yield the paths of all values."""
    for parts in inputs.values():
        for part in parts:
            if isinstance(part, Window):
                yield from part.paths
            elif isinstance(part, Newest):
                yield part.path


def make(device: str, options: Mapping[str, Any]) -> ValueFields:
    """Create features from `inputs` in the options.

    Raises:
        ConfigError: An option is invalid.
    """
    unknown = [name for name in options if name != "inputs"]
    if unknown:
        raise ConfigError(f"[model.options]: {unknown[0]} is unknown; write {EXAMPLE}")
    inputs = options.get("inputs")
    if not isinstance(inputs, dict) or not inputs:
        raise ConfigError(f"[model]: inputs names no input of the model; write {EXAMPLE}")
    listed = {name: parts if isinstance(parts, list) else [parts] for name, parts in inputs.items()}
    windows = sum(_is_window(part) for parts in listed.values() for part in parts)
    room = VALUES_MAX // max(1, windows)
    read = {name: _read_parts(name, parts, device, room) for name, parts in listed.items()}
    count = len(list(_paths(read)))
    if count > PATHS_MAX:
        raise ConfigError(
            f"[model]: inputs has {count} paths, and {PATHS_MAX} are possible; publish the values as an array, "
            "and name that"
        )
    if not count:
        raise ConfigError(
            "[model]: inputs has only fixed values, so the model would never run; add a path such as "
            '"sensor/pump/motor/rms"'
        )
    return WindowFields(read) if windows else ValueFields(read)


def _is_window(part: object) -> bool:
    return isinstance(part, dict) and "last" in part


def _read_parts(name: str, parts: list[Any], device: str, room: int) -> list[Part]:
    """Return the parts of an input. Raises ConfigError."""
    place = f"[model]: inputs.{name}"
    known = all(isinstance(part, str | dict) for part in parts)
    if not parts or not known:
        raise ConfigError(
            f'{place} is no list of paths; write {name} = ["sensor/DEVICE/NAME/FIELD"], or {name} = {{ value = 21.5 }}'
        )
    return [
        Newest(_read_path(place, part))
        if isinstance(part, str)
        else _read_table(name, part, device, room)
        for part in parts
    ]


def _read_path(place: str, text: str) -> ValuePath:
    """Return a path to one value. Raises ConfigError."""
    try:
        path = parse_path(text)
    except PathInvalid as error:
        raise ConfigError(f"{place}: {error}") from None
    if "+" in {path.device, path.name}:
        raise ConfigError(
            f"{place}: {path} may mean several values; write a name in place of each +"
        )
    return path


def _read_table(name: str, table: dict[str, Any], device: str, room: int) -> Part:
    """Return what a table stands for. Raises ConfigError."""
    place = f"[model]: inputs.{name}"
    if _is_window(table):
        _check_keys(place, table, "last", "of", "every_s", "on", "off")
        return _read_window(f"inputs.{name}", place, table, room)
    if "of" in table:
        _check_keys(place, table, "of", "on", "off")
        names = _read_names(place, table)
        if not names or not isinstance(table["of"], str):
            raise ConfigError(
                f"{place}: add last, the number of readings, or on and off, the names of true and false, as in "
                f"{NAMES_EXAMPLE}"
            )
        return Newest(_read_path(place, table["of"]), names)
    _check_keys(place, table, "value")
    value = table["value"]
    if isinstance(value, str):
        return value.replace(DEVICE, device)
    if not isinstance(value, int | float) or not math.isfinite(value):
        raise ConfigError(f"{place}: value is {value!r:.40}; write a number or a text")
    return float(value)


def _check_keys(place: str, table: dict[str, Any], *known: str) -> None:
    """Raise ConfigError if a table is empty, or has other keys."""
    unknown = next((key for key in table if key not in known), None)
    if unknown is not None or not table:
        what = f"{unknown} is unknown" if table else "it is empty"
        raise ConfigError(f"{place}: {what}; write {{ value = 21.5 }} or {WINDOW_EXAMPLE}")


def _read_names(place: str, table: dict[str, Any]) -> tuple[str, ...]:
    """Return the names of false and true; empty if there are none. Raises ConfigError."""
    names = [table.get("off"), table.get("on")]
    if names == [None, None]:
        return ()
    if not all(isinstance(name, str) for name in names):
        raise ConfigError(f"{place}: on and off are two texts; write {NAMES_EXAMPLE}")
    return tuple(map(str, names))


def _read_window(shown: str, place: str, table: dict[str, Any], room: int) -> Window:
    """Return a window of readings. Raises ConfigError."""
    names = _read_names(place, table)
    last, of, every_s = table["last"], table.get("of"), table.get("every_s")
    paths = [of] if isinstance(of, str) else of
    if not isinstance(paths, list) or not paths or not all(isinstance(each, str) for each in paths):
        raise ConfigError(f"{place}: of names no values; write {WINDOW_EXAMPLE}")
    read = [_read_path(place, path) for path in paths]
    most = room // len(read)
    is_number = isinstance(last, int | float) and not isinstance(last, bool)
    if not is_number or not 1 <= last <= most or last != int(last):
        raise ConfigError(
            f"{place}: last is {last!r:.40}; write how many readings the model takes, from 1 to {most}"
        )
    if every_s is None:
        if len({message_of(path) for path in read}) > 1:
            raise ConfigError(
                f"{place}: {read[0]} and the others come in different messages; add every_s, the seconds between two "
                "rows, such as every_s = 1"
            )
        if read[0].kind == "count":
            raise ConfigError(
                f"{place}: {read[0]} is a total, not a reading; add every_s, the seconds between two rows"
            )
        return LastReadings(shown, read, int(last), room, names)
    is_number = isinstance(every_s, int | float) and not isinstance(every_s, bool)
    if not is_number or not 0.001 <= every_s <= STEP_S_MAX:
        raise ConfigError(
            f"{place}: every_s is {every_s!r:.40}; write seconds from 0.001 to {STEP_S_MAX}, or leave it out"
        )
    return SpacedReadings(shown, read, int(last), room, names, every_ns=int(every_s * 1e9))

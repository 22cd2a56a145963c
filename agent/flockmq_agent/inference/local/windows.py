"""Sliding windows of readings, for time-series models.

`LastReadings` holds the most recent readings as they arrived. `ResampledReadings` holds one row per time step, with the
latest values at that moment (sample and hold). If no new value has arrived, it repeats the previous value, whose age
decides whether the window may still be used.

Values are never imputed: a reading that lacks one of the values is skipped. Windows are not persisted, so they start
empty after a restart. Failures raise `InputRefused`, with one sentence that includes the remedy.
"""

from __future__ import annotations

from collections import deque
from itertools import repeat
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import numpy as np

from flockmq_agent.contract.messages import PayloadInvalid, read_fields
from flockmq_agent.inference.engine.results import InputIncomplete, InputRefused
from flockmq_agent.inference.engine.tensors.named_arrays import coerce_value, flatten_value
from flockmq_agent.world.values.paths import value_at

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from flockmq_agent.core.interfaces.backend import Array, TensorInfo
    from flockmq_agent.world.snapshot import Snapshot
    from flockmq_agent.world.values.paths import ValuePath

__all__ = [
    "VALUES_MAX",
    "LastReadings",
    "ResampledReadings",
    "Window",
    "reshape_window",
    "topic_suffix_of",
]

VALUES_MAX: Final = 65_536
"""Maximum number of values in all windows of a device: 5 MB of numbers (measured), or 20 MB of the longest strings.
That holds four minutes of three values at 100 Hz; faster sensors send arrays anyway. An estimate."""
TEXT_CHARACTERS_MAX: Final = 64
"""Maximum length of a string in a window. Category names are shorter. An estimate."""
TOPICS: Final = "flock/v1/+/"
"""Topic prefix up to and including the site, which is a wildcard."""


class _Row(NamedTuple):
    values: tuple[Any, ...]
    held_ns: int
    """How much the age of the row's oldest value exceeded one time step; 0 without resampling."""


class Window:
    """Base class of sliding windows over one or more value paths.

    Args:
        setting: Name of the setting, for error messages.
        paths: The value paths, in column order.
        last: Number of rows in the window.
        values_max: Maximum number of values that the window may hold.
        names: Strings that replace false and true; empty to keep the booleans.
    """

    def __init__(
        self,
        setting: str,
        paths: Sequence[ValuePath],
        last: int,
        values_max: int = VALUES_MAX,
        names: Sequence[str] = (),
    ) -> None:
        self.paths = paths
        self.last = last
        self._setting = setting
        self._values_max = values_max
        self._names = names
        self._topic = topic_suffix_of(paths[0])
        """Topic, without the site prefix, that carries all values. Only used without resampling."""
        self._rows: deque[_Row] = deque(maxlen=last)
        self._problem = ""
        """Why the newest reading was skipped; empty if it was added."""
        self._added_ns = 0
        """When the newest row was added."""
        self._every_ns = 0
        """The time step; 0 without resampling."""

    def add_message(self, name: str, payload: bytes, now_ns: int) -> bool:
        """Process one message. Return whether the model should run."""
        del name, payload, now_ns
        return False

    def sample(self, world: Snapshot, now_ns: int) -> bool:
        """Sample the world after a batch of messages. Return whether the model should run."""
        del world, now_ns
        return False

    def values(self, tensor: TensorInfo | None, *, alone: bool) -> Any:
        """Return the window's values as a model input.

        Args:
            tensor: The model's input, if it is known.
            alone: Whether this window is the input's only source.

        Raises:
            InputIncomplete: There are too few readings.
            InputRefused: The newest reading was skipped, or the window does not fit the model.
        """
        if self._problem:
            raise InputRefused(self._problem)
        width = len(self._rows[0].values) if self._rows else len(self.paths)
        if (
            tensor is not None and alone
        ):  # check the shape first: waiting would not fix a wrong `last`
            reshape_window(self._setting, np.empty((self.last, width), bool), tensor)
        if len(self._rows) < self.last:
            raise InputIncomplete(
                f"{self._setting}: {len(self._rows)} of {self.last} readings are there; the model waits for the others"
            )
        is_text = tensor is not None and tensor.is_text
        rows = np.array([row.values for row in self._rows], object if is_text else None)
        if is_text or rows.dtype.kind not in "biuf":
            self._coerce(is_text=is_text)
            rows = np.array([row.values for row in self._rows], object if is_text else None)
        return (
            reshape_window(self._setting, rows, tensor)
            if tensor is not None and alone
            else rows.ravel()
        )

    def age_ns(self, now_ns: int) -> int:
        """Return the staleness: the most that any row's value was overdue, or that the next row is overdue now."""
        held_ns = max((row.held_ns for row in self._rows), default=0)
        return max(held_ns, now_ns - self._added_ns - self._every_ns if self._rows else 0)

    def _coerce(self, *, is_text: bool) -> None:
        """Coerce values to the model's type. Drop rows that fail, so that one bad reading does not block the window."""
        invalid, valid = None, []
        for row in self._rows:
            paths = self.paths if len(row.values) == len(self.paths) else repeat(self.paths[0])
            try:
                values = tuple(
                    coerce_value(self._setting, path, value, is_text=is_text)
                    for path, value in zip(paths, row.values, strict=False)
                )
                valid.append(row._replace(values=values))
            except InputRefused as problem:
                invalid = problem
        self._rows = deque(valid, maxlen=self.last)
        if invalid is not None:
            raise invalid

    def _add(self, values: Iterable[Any], held_ns: int, now_ns: int) -> None:
        """Add a reading. Raises InputRefused if it is too large."""
        row = tuple(values)
        if len(row) * self.last > self._values_max:
            raise InputRefused(
                f"{self._setting}: {self.last} readings of {len(row)} values are too many, since {self._values_max} "
                "values are kept; write a lower last"
            )
        if self._rows and len(self._rows[0].values) != len(row):
            self._rows.clear()  # the array length has changed
        self._rows.append(_Row(row, held_ns))
        self._added_ns = now_ns
        self._problem = ""

    def _flatten_row(self, found: Iterable[Any]) -> list[Any]:
        """Return the values of a row. Raises InputRefused."""
        row: list[Any] = []
        for path, value in zip(self.paths, found, strict=True):
            for each in flatten_value(self._setting, path, value, self._names):
                if isinstance(each, str) and len(each) > TEXT_CHARACTERS_MAX:
                    raise InputRefused(
                        f"{self._setting}: {path} is a text of {len(each)} characters, and a window takes "
                        f"{TEXT_CHARACTERS_MAX}; name another field"
                    )
                row.append(each)
        return row


class LastReadings(Window):
    """Window of the most recent readings as they arrived. All paths must refer to the same topic."""

    def add_message(self, name: str, payload: bytes, now_ns: int) -> bool:
        """See `Window.add_message`."""
        if name != self._topic:
            return False
        try:
            fields = read_fields(payload)
        except PayloadInvalid:
            fields = None
        if fields is None:
            return False  # the world counts invalid payloads
        try:
            self._add(
                self._flatten_row(value_at(fields, path.field) for path in self.paths), 0, now_ns
            )
        except InputRefused as problem:
            self._problem = problem.reason
        return True


class ResampledReadings(Window):
    """Window with the latest values at fixed time steps, for sensors that may report at different rates.

    Args:
        setting: Name of the setting, for error messages.
        paths: The value paths, in column order.
        last: Number of rows in the window.
        values_max: Maximum number of values that the window may hold.
        names: Strings that replace false and true; empty to keep the booleans.
        every_ns: The time step.
    """

    def __init__(
        self,
        setting: str,
        paths: Sequence[ValuePath],
        last: int,
        values_max: int = VALUES_MAX,
        names: Sequence[str] = (),
        *,
        every_ns: int,
    ) -> None:
        super().__init__(setting, paths, last, values_max, names)
        self._every_ns = every_ns
        self._begun_ns: int | None = None
        self._step = 0
        """Index of the newest row's time step."""
        self._held: list[Any] = []
        self._arrived_ns: list[int | None] = []
        """Arrival time of each held value; None for a value that does not age."""

    def sample(self, world: Snapshot, now_ns: int) -> bool:
        """See `Window.sample`.

        The time steps are centred on the first reading and its expected successors. A sensor with the same period
        therefore contributes one reading to each step, despite jitter.
        """
        found = [next(path.find(world, now_ns), None) for path in self.paths]
        begun_ns = now_ns if self._begun_ns is None else self._begun_ns
        step = (now_ns - begun_ns + self._every_ns // 2) // self._every_ns
        try:
            values = self._flatten_row(None if each is None else each.value for each in found)
            if self._begun_ns is not None and step == self._step:
                self._hold(values, found, now_ns)
                had, self._problem = self._problem, ""
                return bool(had)
            for missed in range(max(self._step + 1, step - self.last), step):
                self._repeat(begun_ns + missed * self._every_ns)
            self._hold(values, found, now_ns)
            self._begun_ns, self._step = begun_ns, step
            self._repeat(now_ns)
        except InputRefused as problem:
            self._problem = problem.reason
        return True

    def _hold(self, values: list[Any], found: Sequence[Any], now_ns: int) -> None:
        self._held = values
        self._arrived_ns = [None if each.age_ns is None else now_ns - each.age_ns for each in found]

    def _repeat(self, at_ns: int) -> None:
        """Add a row with the held values."""
        ages = [
            at_ns - arrived_ns - self._every_ns
            for arrived_ns in self._arrived_ns
            if arrived_ns is not None
        ]
        self._add(self._held, max([0, *ages]), at_ns)


def topic_suffix_of(path: ValuePath) -> str:
    """Return the topic that carries a path's value, without the site prefix."""
    return path.topic_filter("+").removeprefix(TOPICS)


def reshape_window(setting: str, rows: Array, tensor: TensorInfo) -> Array:
    """Reshape a window to the model's input: time-major, channel-major, flat, or one batch row per reading.

    Raises:
        InputRefused: No supported layout matches the input's shape.
    """
    times, values = rows.shape
    layouts = [
        (rows, (1, times, values)),
        (rows, (1, times * values)),
        (rows, (times * values,)),
        (rows.T, (1, values, times)),
        (rows, (1, 1, times, values)),
        (rows, (1, times, values, 1)),
        (rows.T, (1, 1, values, times)),
        (rows.T, (1, values, times, 1)),
        (rows.T, (1, values, 1, times)),
        (rows, (times, values)),
        (rows.T, (values, times)),
    ]
    for array, shape in layouts:
        if tensor.takes(shape):
            return array.reshape(shape)
    raise InputRefused(
        f"{setting}: {times} readings of {values} values do not fit the model, which takes {tensor.shape_text}; "
        "change last or of"
    )

"""Keeps the last readings of some values, for models that look at a window of time.

Decides: which readings are in a window. `LastReadings` has the last ones as they came. `SpacedReadings` has one row for
each step of time, with the newest values at that moment; where nothing new has come, it repeats the last ones, and
their age tells whether they may still be used.

Nothing is made up: a reading without one of the values is left out. A window is not stored, so it begins again when the
device restarts. On failure: `InputRefused`, one sentence with the remedy.
"""

from __future__ import annotations

from collections import deque
from itertools import repeat
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import numpy as np

from flockmq_agent.contract.messages import PayloadInvalid, read_fields
from flockmq_agent.inference.engine.results import InputIncomplete, InputRefused
from flockmq_agent.inference.engine.tensors.named_arrays import checked, flat
from flockmq_agent.world.values.paths import value_at

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from flockmq_agent.core.interfaces.backend import Array, TensorInfo
    from flockmq_agent.world.snapshot import Snapshot
    from flockmq_agent.world.values.paths import ValuePath

__all__ = [
    "VALUES_MAX",
    "LastReadings",
    "SpacedReadings",
    "Window",
    "arranged",
    "message_of",
]

VALUES_MAX: Final = 65_536
"""Values that all windows of a device keep: 5 MB of numbers (measured), or 20 MB of the longest texts. Four minutes of
three values at 100 Hz fit; sensors that measure faster send arrays anyway. Guess."""
TEXT_CHARACTERS_MAX: Final = 64
"""Of a text in a window. Categories are shorter. Guess."""
TOPICS: Final = "flock/v1/+/"
"""Stands before the names of messages, with any site."""


class _Row(NamedTuple):
    values: tuple[Any, ...]
    held_ns: int
    """How much older than a step of time its oldest value was; 0 if readings are taken as they come."""


class Window:
    """The last readings of some values.

    Args:
        place: Names the setting in messages.
        paths: The values, in the order in which a row has them.
        last: How many readings it has.
        values_max: How many values it may keep.
        names: Texts that stand for false and true; empty if there are none.
    """

    def __init__(
        self,
        place: str,
        paths: Sequence[ValuePath],
        last: int,
        values_max: int = VALUES_MAX,
        names: Sequence[str] = (),
    ) -> None:
        self.paths = paths
        self.last = last
        self._place = place
        self._values_max = values_max
        self._names = names
        self._message = message_of(paths[0])
        """Has all values, if readings are taken as they come."""
        self._rows: deque[_Row] = deque(maxlen=last)
        self._problem = ""
        """Why the newest reading was left out; empty if it was not."""
        self._heard_ns = 0
        """When the newest row was added."""
        self._every_ns = 0
        """A step of time; 0 if readings are taken as they come."""

    def hear(self, name: str, payload: bytes, now_ns: int) -> bool:
        """Take in a message. Return whether the model should run."""
        del name, payload, now_ns
        return False

    def look(self, world: Snapshot, now_ns: int) -> bool:
        """Take in the world after messages with values. Return whether the model should run."""
        del world, now_ns
        return False

    def values(self, tensor: TensorInfo | None, *, alone: bool) -> Any:
        """Return the values for a model.

        Args:
            tensor: The model's input, if it is known.
            alone: Whether the input has nothing but this window.

        Raises:
            InputIncomplete: There are too few readings.
            InputRefused: The newest reading was left out, or the window does not fit the model.
        """
        if self._problem:
            raise InputRefused(self._problem)
        width = len(self._rows[0].values) if self._rows else len(self.paths)
        if tensor is not None and alone:  # first, since the right number may already be there
            arranged(self._place, np.empty((self.last, width), bool), tensor)
        if len(self._rows) < self.last:
            raise InputIncomplete(
                f"{self._place}: {len(self._rows)} of {self.last} readings are there; the model waits for the others"
            )
        is_text = tensor is not None and tensor.is_text
        rows = np.array([row.values for row in self._rows], object if is_text else None)
        if is_text or rows.dtype.kind not in "biuf":
            self._fit(is_text=is_text)
            rows = np.array([row.values for row in self._rows], object if is_text else None)
        return arranged(self._place, rows, tensor) if tensor is not None and alone else rows.ravel()

    def age_ns(self, now_ns: int) -> int:
        """Return by how much a value was late when its row was made, or the newest row is now, whichever is more."""
        held_ns = max((row.held_ns for row in self._rows), default=0)
        return max(held_ns, now_ns - self._heard_ns - self._every_ns if self._rows else 0)

    def _fit(self, *, is_text: bool) -> None:
        """Give values the model's type. Remove readings without it, so that one does not stop a whole window."""
        unfit, fitting = None, []
        for row in self._rows:
            paths = self.paths if len(row.values) == len(self.paths) else repeat(self.paths[0])
            try:
                values = tuple(
                    checked(self._place, path, value, is_text=is_text)
                    for path, value in zip(paths, row.values, strict=False)
                )
                fitting.append(row._replace(values=values))
            except InputRefused as problem:
                unfit = problem
        self._rows = deque(fitting, maxlen=self.last)
        if unfit is not None:
            raise unfit

    def _add(self, values: Iterable[Any], held_ns: int, now_ns: int) -> None:
        """Add a reading. Raises InputRefused if it is too large."""
        row = tuple(values)
        if len(row) * self.last > self._values_max:
            raise InputRefused(
                f"{self._place}: {self.last} readings of {len(row)} values are too many, since {self._values_max} "
                "values are kept; write a lower last"
            )
        if self._rows and len(self._rows[0].values) != len(row):
            self._rows.clear()  # an array of another length
        self._rows.append(_Row(row, held_ns))
        self._heard_ns = now_ns
        self._problem = ""

    def _flat(self, found: Iterable[Any]) -> list[Any]:
        """Return the values of a row. Raises InputRefused."""
        row: list[Any] = []
        for path, value in zip(self.paths, found, strict=True):
            for each in flat(self._place, path, value, self._names):
                if isinstance(each, str) and len(each) > TEXT_CHARACTERS_MAX:
                    raise InputRefused(
                        f"{self._place}: {path} is a text of {len(each)} characters, and a window takes "
                        f"{TEXT_CHARACTERS_MAX}; name another field"
                    )
                row.append(each)
        return row


class LastReadings(Window):
    """The last readings as they came. All values are in one message."""

    def hear(self, name: str, payload: bytes, now_ns: int) -> bool:
        """See `Window.hear`."""
        if name != self._message:
            return False
        try:
            fields = read_fields(payload)
        except PayloadInvalid:
            fields = None
        if fields is None:
            return False  # counted by the world
        try:
            self._add(self._flat(value_at(fields, path.field) for path in self.paths), 0, now_ns)
        except InputRefused as problem:
            self._problem = problem.reason
        return True


class SpacedReadings(Window):
    """The newest values at each step of time, also of sensors that report at different rates.

    Args:
        place: As for `Window`.
        paths: The same.
        last: The same.
        values_max: The same.
        names: The same.
        every_ns: A step of time.
    """

    def __init__(
        self,
        place: str,
        paths: Sequence[ValuePath],
        last: int,
        values_max: int = VALUES_MAX,
        names: Sequence[str] = (),
        *,
        every_ns: int,
    ) -> None:
        super().__init__(place, paths, last, values_max, names)
        self._every_ns = every_ns
        self._begun_ns: int | None = None
        self._step = 0
        """That of the newest row."""
        self._held: list[Any] = []
        self._heard: list[int | None] = []
        """When each of the held values arrived; None if it holds until it is replaced."""

    def look(self, world: Snapshot, now_ns: int) -> bool:
        """See `Window.look`.

        Steps begin half a step before the first reading and its successors are due. So a sensor with the same pace
        gives one reading in each, although none arrives at the exact time.
        """
        found = [next(path.find(world, now_ns), None) for path in self.paths]
        begun_ns = now_ns if self._begun_ns is None else self._begun_ns
        step = (now_ns - begun_ns + self._every_ns // 2) // self._every_ns
        try:
            values = self._flat(None if each is None else each.value for each in found)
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
        self._heard = [None if each.age_ns is None else now_ns - each.age_ns for each in found]

    def _repeat(self, at_ns: int) -> None:
        """Add a row with the held values."""
        ages = [
            at_ns - heard_ns - self._every_ns for heard_ns in self._heard if heard_ns is not None
        ]
        self._add(self._held, max([0, *ages]), at_ns)


def message_of(path: ValuePath) -> str:
    """Return which message has a value: its topic after the site."""
    return path.topic_filter("+").removeprefix(TOPICS)


def arranged(place: str, rows: Array, tensor: TensorInfo) -> Array:
    """Return a window in the model's shape: times before values or after them, in one row, or each reading as a row.

    Raises:
        InputRefused: It does not fit.
    """
    times, values = rows.shape
    free = tensor.open

    def fits(shape: tuple[int, ...]) -> bool:
        return len(shape) == len(tensor.shape) and all(
            at in free or length == wanted
            for at, (length, wanted) in enumerate(zip(shape, tensor.shape, strict=True))
        )

    ways = [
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
    for array, shape in ways:
        if fits(shape):
            return array.reshape(shape)
    wanted = ", ".join(
        "any" if at in free else str(length) for at, length in enumerate(tensor.shape)
    )
    raise InputRefused(
        f"{place}: {times} readings of {values} values do not fit the model, which takes ({wanted}); change last or of"
    )

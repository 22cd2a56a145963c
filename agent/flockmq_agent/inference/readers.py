"""The rules, commands and inputs of a device that read its model's results, and whether a version serves them.

A version silences a reader if it lacks a value or a class that the running version gives to that reader, or has another
class in that place. A reader that the running version does not serve either is a problem in the status instead.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, NamedTuple

from flockmq_agent.contract.messages import Inference
from flockmq_agent.core.problems.finding import ProblemFinding
from flockmq_agent.inference.engine.tensors.outputs import OUTPUTS_MAX, published_tensors
from flockmq_agent.world.values.paths import parse_path

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterator, Sequence

    from flockmq_agent.core.config.device_config import Config
    from flockmq_agent.core.interfaces.backend import TensorInfo
    from flockmq_agent.world.values.paths import ValuePath

__all__ = ["Readers"]


class _Place(NamedTuple):
    """What a reader gets from a version."""

    output: str = ""
    classes: Sequence[str] = ()
    """The classes that it reads by their position, if the version names them."""
    open_axes: int = 0
    """The number of dimensions that its path leaves; 0 for a single value."""


class _Reader(NamedTuple):
    who: str
    field: str
    """A field of the result, or the `output` of a command."""
    equals: object = None
    """The value for which a rule waits."""
    is_command: bool = False
    is_for_any_model: bool = False

    @property
    def class_name(self) -> str:
        """The class that it reads by name; empty if none."""
        head, _, rest = self.field.partition(".")
        if self.is_command or head not in {"best", "classes"}:
            return ""
        return rest or ("" if self.equals is None else str(self.equals))

    def __str__(self) -> str:
        value = "" if self.equals is None else f" = {self.equals}"
        return f"{self.who} reads {self.field}{value}"


class Readers:
    """The readers of the model `name` in a device's configuration."""

    def __init__(self, config: Config, name: str) -> None:
        self._name = name
        self._readers: list[_Reader] = []
        self.classes: set[str] = set()
        """The classes whose scores are read."""
        self.further_classes: Callable[[], Collection[str]] = tuple
        """Returns the classes that a teacher or the experts may add to a result."""
        for rule in config.rule:
            self.add(f"rule {rule.name}", parse_path(rule.when), rule.equals)
        is_own = config.model is not None and config.model.name == name
        for command in config.command:
            who = f"command {command.topic}"
            if isinstance(command.input, str):
                self.add(who, parse_path(command.input))
            elif is_own and command.output:
                self._readers.append(_Reader(who, command.output, is_command=True))

    def add(self, who: str, path: ValuePath, equals: object = None) -> None:
        """Add a reader, if its path is into this model's results. Any device counts, since all run the same version."""
        if path.kind == "inference" and path.name in {"+", self._name}:
            self._readers.append(
                _Reader(who, path.field, equals, is_for_any_model=path.name == "+")
            )
            if path.field.startswith("classes."):
                self.classes.add(path.field.removeprefix("classes."))

    def by_class(self) -> Iterator[tuple[str, str]]:
        """Yield each reader that names a class, with that class."""
        return ((each.who, each.class_name) for each in self._readers if each.class_name)

    def describe_silenced(self, before: Sequence[TensorInfo], after: Sequence[TensorInfo]) -> str:
        """Describe the first reader that a change of the model's outputs would silence; empty if there is none."""
        lost = (
            set(_all_classes(before)).difference(_all_classes(after)) if _all_classes(after) else ()
        )
        for reader in self._readers:
            old, new = _find(reader, before), _find(reader, after)
            if old is None:
                continue
            if new is None or (new.open_axes and not old.open_axes) or reader.equals in lost:
                return f"{reader}, which this version lacks"
            for was, now in zip(old.classes, new.classes, strict=False):
                if was != now:
                    return f'{reader}, which was "{was:.30}" and is now "{now:.30}"'
            if old.output != new.output and any(each.name == old.output for each in after):
                return f"{reader}, which was in {old.output} and is now in {new.output}"
        return ""

    def problems(self, outputs: Sequence[TensorInfo]) -> Iterator[ProblemFinding]:
        """Yield a problem for each reader that the running version does not serve. Commands report that themselves."""
        for reader in self._readers:
            if (
                not (reader.is_command or reader.is_for_any_model)
                and _find(reader, outputs) is None
                and reader.class_name not in self.further_classes()
            ):
                yield ProblemFinding(
                    "model", f"{reader}, which model {self._name} does not give", _offer(reader, outputs),
                    "correct it in device.toml, or publish a version that has it", about=reader.who,
                )  # fmt: skip


def _offer(reader: _Reader, outputs: Sequence[TensorInfo]) -> str:
    """Say what a reader could read instead."""
    classes = [name for each in outputs for name in each.classes]
    if classes and reader.field.partition(".")[0] in {"best", "classes"}:
        wanted = str(reader.equals if reader.field == "best" else reader.field.partition(".")[2])
        similar = next(
            (name for name in classes if wanted.casefold() in name.casefold()), classes[0]
        )
        return f'it has no such class, but for example "{similar}"'
    fields = [f"outputs.{each.name} {each.shape_text}" for each in published_tensors(outputs)[0]]
    return f"its results have {', '.join(fields + (['best', 'classes'] if classes else [])) or 'no outputs'}"


def _all_classes(outputs: Sequence[TensorInfo]) -> list[str]:
    return [name for each in outputs for name in each.classes or each.labels]


def _find(reader: _Reader, outputs: Sequence[TensorInfo]) -> _Place | None:
    """Return what a reader gets from a model with these outputs; None if nothing."""
    if reader.is_command:
        name, _, position = reader.field.rpartition(".")
        named = [each for each in outputs if name in {"", each.name}]
        return _at_position(position, named) or _Place()
    head, _, rest = reader.field.partition(".")
    if head in {"best", "classes"}:
        wanted = reader.class_name
        is_there = any(wanted in each.classes if wanted else each.classes for each in outputs)
        return _Place() if is_there else None
    if head == "forecast":
        if not rest:
            return _Place(classes=_all_classes(outputs)[:OUTPUTS_MAX])
        return _at_position(rest, outputs) if rest.isdecimal() and int(rest) < OUTPUTS_MAX else None
    if head != "outputs" or not rest:
        return _Place() if head in Inference.__struct_fields__ else None
    for tensor in published_tensors(outputs)[0]:
        if f"{rest}.".startswith(f"{tensor.name}.") and (
            place := _in_output(rest[len(tensor.name) + 1 :], tensor)
        ):
            is_class_number = not tensor.is_float and "int" in tensor.dtype
            if is_class_number and isinstance(reader.equals, int):
                names = [name for each in outputs for name in each.classes]
                return place._replace(classes=names[reader.equals : reader.equals + 1])
            return place
    return None


def _at_position(position: str, outputs: Sequence[TensorInfo]) -> _Place | None:
    """Return the number at a position of the flattened outputs; None if there is none."""
    if not position.isdecimal():
        return None
    at = int(position)
    for tensor in outputs:
        size, names = (
            0 if tensor.is_text else math.prod(tensor.shape),
            tensor.classes or tensor.labels,
        )
        if at < size:
            return _Place(tensor.name, [names[at % len(names)]] if names else ())
        at -= size
    return None


def _in_output(steps: str, tensor: TensorInfo) -> _Place | None:
    """Return the values at dotted indices into a published output; None if there are none."""
    classes, shape = tensor.classes, tensor.shape or (1,)
    for axis, length in enumerate(shape):
        if not steps:
            return _Place(tensor.name, classes, len(shape) - axis)
        if tensor.labels and axis == len(shape) - 1:
            return _Place(tensor.name) if steps in tensor.labels else None
        step, _, steps = steps.partition(".")
        if not step.isdecimal() or (int(step) >= length and axis not in tensor.open):
            return None
        if length == len(classes):
            classes = classes[int(step) : int(step) + 1]
    return None if steps else _Place(tensor.name, classes)

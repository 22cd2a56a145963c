"""Checks that a model's version has the outputs and classes that a device's configuration refers to.

A *consumer* is a rule, a command or another model's input that uses the model's results. A new version *silences* a
consumer if it lacks a value or a class that the running version gives to that consumer, or has another class at that
position. Such a consumer would stop reacting without any error. `consumer_check/` reports a problem for each consumer
that refers to something which the published version lacks.
"""

from __future__ import annotations

import copy
import math
from typing import TYPE_CHECKING, Final, NamedTuple

from flockmq_agent.contract.messages import Inference
from flockmq_agent.engine.tensors.outputs import OUTPUTS_MAX, published_tensors
from flockmq_agent.world.values.paths import parse_path

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence

    from flockmq_agent.core.config.device_config import Config
    from flockmq_agent.core.interfaces.backend import TensorInfo
    from flockmq_agent.world.values.paths import ValuePath

MODEL_INPUT: Final = "an input of [model]"
"""What messages call a consumer in `[model.inputs]`."""


class _Selection(NamedTuple):
    """The part of a model's outputs that a rule, command or input refers to."""

    output: str = ""
    classes: Sequence[str] = ()
    """The names of the classes at the selected positions, if the model names its classes."""
    open_axes: int = 0
    """The number of output dimensions that the path does not index; 0 for a single value."""


class _Consumer(NamedTuple):
    who: str
    field: str
    """A field of the result, or the `output` of a command."""
    equals: object = None
    """The value for which a rule waits."""
    is_command: bool = False

    @property
    def class_name(self) -> str:
        """The class that this rule or input refers to by name; empty if there is none."""
        head, _, rest = self.field.partition(".")
        if self.is_command or head not in {"best", "classes"}:
            return ""
        return rest or ("" if self.equals is None else str(self.equals))

    def __str__(self) -> str:
        value = "" if self.equals is None else f" = {self.equals}"
        return f"{self.who} reads {self.field}{value}"


class Consumers:
    """The rules, commands and inputs in a device's configuration that read the results of the model `name`."""

    def __init__(self, config: Config, name: str) -> None:
        self._name = name
        self._consumers: list[_Consumer] = []
        self.classes: set[str] = set()
        """The classes whose scores are read."""
        for who, path, equals in paths_in(config):
            self.add(who, path, equals)
        is_own = config.model is not None and config.model.name == name
        for command in config.command:
            if is_own and command.output and not isinstance(command.input, str):
                self._consumers.append(
                    _Consumer(f"command {command.topic}", command.output, is_command=True)
                )

    def add(self, who: str, path: ValuePath, equals: object = None) -> None:
        """Register a rule, command or input if its path reads this model's results.

        The path may name any device, since all devices run the same version.
        """
        if path.kind == "inference" and path.name in {"+", self._name}:
            self._consumers.append(_Consumer(who, path.field, equals))
            if path.field.startswith("classes."):
                self.classes.add(path.field.removeprefix("classes."))

    def with_inputs(self, paths: Iterable[ValuePath]) -> Consumers:
        """Return a copy in which these are the only inputs of `[model]`, since a version may take just some of them."""
        consumers = copy.copy(self)
        others = [consumer for consumer in self._consumers if consumer.who != MODEL_INPUT]
        consumers._consumers = others  # noqa: SLF001 - the same class
        for path in paths:
            consumers.add(MODEL_INPUT, path)
        return consumers

    def by_class(self, outputs: Sequence[TensorInfo]) -> Iterator[tuple[str, str]]:
        """Yield (consumer, class) for each rule, command or input that reads a single class, by name or by position."""
        for consumer in self._consumers:
            selection = _find(consumer, outputs)
            if selection is not None and (consumer.class_name or len(selection.classes) == 1):
                yield consumer.who, consumer.class_name or selection.classes[0]

    def describe_silenced(self, before: Sequence[TensorInfo], after: Sequence[TensorInfo]) -> str:
        """Describe the first rule, command or input that a change of the outputs would break; empty if none."""
        lost = (
            set(_all_classes(before)).difference(_all_classes(after)) if _all_classes(after) else ()
        )
        for consumer in self._consumers:
            old, new = _find(consumer, before), _find(consumer, after)
            if old is None:
                continue
            if new is None or (new.open_axes and not old.open_axes) or consumer.equals in lost:
                return f"{consumer}, which this version lacks"
            for was, now in zip(old.classes, new.classes, strict=False):
                if was != now:
                    return f'{consumer}, which was "{was:.30}" and is now "{now:.30}"'
            was_unscaled = any(
                output.is_unscaled and output.name == old.output for output in before
            )
            if was_unscaled and any(
                output.is_float and output.name == new.output for output in after
            ):
                return f"{consumer}, which was an integer and is now a real number"
            if old.output != new.output and any(output.name == old.output for output in after):
                return f"{consumer}, which was in {old.output} and is now in {new.output}"
        return ""


def paths_in(config: Config) -> Iterator[tuple[str, ValuePath, object]]:
    """Yield each rule and command that has a path: its name in messages, the path, and the value it waits for."""
    for rule in config.rule:
        yield f"rule {rule.name}", parse_path(rule.when, config.device).argument, rule.equals
    for command in config.command:
        if isinstance(command.input, str):
            yield f"command {command.topic}", parse_path(command.input, config.device), None


def describe_lack(
    field: str, equals: object, outputs: Sequence[TensorInfo], further: Sequence[str] = ()
) -> str:
    """Return a hint at what a version offers instead, if it lacks a field or the awaited value; otherwise empty.

    Args:
        field: The field of a path.
        equals: The value for which a rule waits, or None.
        outputs: The outputs as the version's manifest describes them.
        further: The classes that a teacher or an expert may add.
    """
    consumer = _Consumer("", field, equals)
    if field.partition(".")[0] in {"best", "classes"}:
        outputs = [
            output._replace(classes=(*output.classes, *further)) if output.classes else output
            for output in outputs
        ]
    elif field.startswith("outputs.") and _may_be_unlisted(field, outputs):
        return ""
    selection = _find(consumer, outputs)
    if selection is None:
        return _offer(consumer, outputs)
    labels = [name for output in outputs for name in output.labels]
    is_text = any(output.is_text and output.name == selection.output for output in outputs)
    if is_text and labels and equals is not None and str(equals) not in labels:
        return _suggest(str(equals), labels)
    return ""


def _may_be_unlisted(field: str, outputs: Sequence[TensorInfo]) -> bool:
    """Return whether a field uses a name that the manifests of earlier releases lack: an output's, or a label."""
    row, _, last = field.rpartition(".")
    selection = None if last.isdecimal() else _find(_Consumer("", row), outputs)
    has_labels = any(output.labels for output in outputs)
    is_label = (
        selection is not None and selection.open_axes == 1 and len(outputs) > 1 and not has_labels
    )
    return is_label or not outputs[0].name


def _suggest(class_name: str, classes: Sequence[str]) -> str:
    similar = next(
        (name for name in classes if class_name.casefold() in name.casefold()), classes[0]
    )
    return f'it has no such class, but for example "{similar}"'


def _offer(consumer: _Consumer, outputs: Sequence[TensorInfo]) -> str:
    """Return a hint that names a class or the outputs that the model has, in place of a missing field."""
    classes = [name for output in outputs for name in output.classes]
    if classes and consumer.field.partition(".")[0] in {"best", "classes"}:
        class_name = str(
            consumer.equals if consumer.field == "best" else consumer.field.partition(".")[2]
        )
        return _suggest(class_name, classes)
    fields = [
        f"outputs.{output.name} {output.shape_text}" for output in published_tensors(outputs)[0]
    ]
    return f"its results have {', '.join(fields + (['best', 'classes'] if classes else [])) or 'no outputs'}"


def _all_classes(outputs: Sequence[TensorInfo]) -> list[str]:
    return [name for output in outputs for name in output.classes or output.labels]


def _find(consumer: _Consumer, outputs: Sequence[TensorInfo]) -> _Selection | None:
    """Return the part of these outputs that a rule, command or input reads; None if they lack it."""
    if consumer.is_command:
        name, _, position = consumer.field.rpartition(".")
        named = [output for output in outputs if name in {"", output.name}]
        return _at_position(position, named) or _Selection()
    head, _, rest = consumer.field.partition(".")
    if head in {"best", "classes"}:
        class_name = consumer.class_name
        is_there = any(
            class_name in output.classes if class_name else output.classes for output in outputs
        )
        return _Selection() if is_there else None
    if head == "forecast":
        if not rest:
            return _Selection(classes=_all_classes(outputs)[:OUTPUTS_MAX])
        return _at_position(rest, outputs) if rest.isdecimal() and int(rest) < OUTPUTS_MAX else None
    if head != "outputs" or not rest:
        return _Selection() if head in Inference.__struct_fields__ else None
    for tensor in published_tensors(outputs)[0]:
        if f"{rest}.".startswith(f"{tensor.name}.") and (
            selection := _in_output(rest[len(tensor.name) + 1 :], tensor)
        ):
            is_class_number = not tensor.is_float and "int" in tensor.dtype
            if is_class_number and isinstance(consumer.equals, int):
                names = [name for output in outputs for name in output.classes]
                return selection._replace(classes=names[consumer.equals : consumer.equals + 1])
            return selection
    return None


def _at_position(position: str, outputs: Sequence[TensorInfo]) -> _Selection | None:
    """Return the output and the class at an index of the flattened outputs; None if the index is invalid."""
    if not position.isdecimal():
        return None
    at = int(position)
    for tensor in outputs:
        size, names = (
            0 if tensor.is_text else math.prod(tensor.shape),
            tensor.classes or tensor.labels,
        )
        if at < size:
            return _Selection(tensor.name, [names[at % len(names)]] if names else ())
        at -= size
    return None


def _in_output(steps: str, tensor: TensorInfo) -> _Selection | None:
    """Return the part of an output that dotted indices such as `0.2` select; None if they are invalid."""
    classes, shape = tensor.classes, tensor.shape or (1,)
    for axis, length in enumerate(shape):
        if not steps:
            return _Selection(tensor.name, classes, len(shape) - axis)
        if tensor.labels and axis == len(shape) - 1:
            return _Selection(tensor.name) if steps in tensor.labels else None
        step, _, steps = steps.partition(".")
        if not step.isdecimal() or (int(step) >= length and axis not in tensor.open):
            return None
        if length == len(classes):
            classes = classes[int(step) : int(step) + 1]
    return None if steps else _Selection(tensor.name, classes)

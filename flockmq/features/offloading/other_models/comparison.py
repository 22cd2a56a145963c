"""Compares the packages of the device's own model and of another one. This module does no I/O.

Each `describe_` function returns a sentence about the other model, or an empty string.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, Literal

import numpy as np

from flockmq_agent.models.class_mapping import class_mapping

if TYPE_CHECKING:
    from collections.abc import Sequence

    from flockmq.features.offloading.wire.model_interface import ModelInterface
    from flockmq_agent.core.interfaces.backend import FloatArray
    from flockmq_agent.models.manifest import Tensor

SCALING_TOLERANCE: Final = 2.0
"""Difference between two scalings, in pixel values, up to which they count as equal. Packages of one model family
differ by one, since some round 127.5 to 128."""
PROBABILITY_TOLERANCE: Final = 0.01
"""Rounding error that a probability, or the sum of a float output's probabilities, may have. An estimate."""


def describe_input_mismatch(own: ModelInterface, other: ModelInterface, *, is_picture: bool) -> str:
    """Say why the other model cannot take the own model's input, which may be known to be a picture, as it is."""
    if other.input.shape != own.input.shape:
        return f"it takes an input of shape {other.input.shape}, but this device's model takes {own.input.shape}"
    own_order, other_order = ((each.channels or "rgb").upper() for each in (own, other))
    if other_order != own_order:
        return (
            f"it takes images as {other_order}, but this device's model takes them as {own_order}"
        )
    ours, theirs = _black_and_white(own), _black_and_white(other)
    if ours is None or theirs is None or not (is_picture or own.pixels or other.pixels):
        return ""
    if np.all(np.abs(theirs - ours) <= np.abs(ours[1] - ours[0]) / 255 * SCALING_TOLERANCE):
        return ""
    return f"it takes pixels {_range_text(theirs)}, but this device's model takes them {_range_text(ours)}"


def describe_output_mismatch(
    own: ModelInterface, other: ModelInterface, *, is_teacher: bool
) -> str:
    """Say why the other model's scores cannot be published as a result of the own model."""
    if own.classes is None or other.classes is None:
        if other.output.shape == own.output.shape:
            return ""
        return (
            f"it gives an output of shape {other.output.shape}, but this device's model gives {own.output.shape}; "
            "classes are matched by name only if both are packed with --labels"
        )
    mapping = class_mapping(own.classes, other.classes)
    if is_teacher and not (mapping.has_common_class or is_renamed_teacher(own, other)):
        theirs, ours = other.classes.names()[-1], own.classes.names()[-1]
        return f'it has no class in common with this device\'s model: it has "{theirs:.40}", not "{ours:.40}"'
    return ""


def describe_gate_mismatch(gate: ModelInterface, experts: Sequence[str]) -> str:
    """Say why a gate's output is not a weight for each of the experts, in their order."""
    if gate.output.values != len(experts):
        return f"it gives {gate.output.values} weights, and experts in [ask] lists {len(experts)}"
    names = list(gate.classes.names()) if gate.classes is not None else []
    if sorted(names) == sorted(experts) and names != list(experts):
        return f"its labels are {', '.join(names)}; list experts in [ask] in that order"
    return ""


def describe_assumption(own: ModelInterface, other: ModelInterface, *, is_picture: bool) -> str:
    """Say what the own package states and the other one does not, so that it is assumed to be the same."""
    if (is_picture or own.pixels) and other.layout is None:
        return "its package has no --mean and --deviation, so it gets pixels scaled as for this device's model"
    if own.classes is not None and other.classes is None:
        return "its package has no --labels, so its classes are taken to be those of this device's model, in that order"
    return ""


def is_renamed_teacher(own: ModelInterface, teacher: ModelInterface) -> bool:
    """Return whether a teacher's classes are matched by position, although both packages name theirs."""
    if own.classes is None or teacher.classes is None or teacher.output.shape != own.output.shape:
        return False
    return class_mapping(own.classes, teacher.classes).may_be_renamed


def kind_of_scores(values: FloatArray, output: Tensor) -> Literal["logits", "probabilities", ""]:
    """Return what some or all values of a classifier's output are; empty if they could be either."""
    if not values.size:
        return ""
    if values.min() < -PROBABILITY_TOLERANCE or values.max() > 1 + PROBABILITY_TOLERANCE:
        return "logits"
    is_partial = (
        values.size < output.values
    )  # a sample skips values only if there are over a thousand
    tolerance = PROBABILITY_TOLERANCE + values.size * output.scale / 2
    return "probabilities" if is_partial or abs(values.sum() - 1) <= tolerance else ""


def _black_and_white(interface: ModelInterface) -> FloatArray | None:
    """Return the input values for the pixels 0 and 255, by colour; None if the package does not tell."""
    if interface.layout is None:
        return None
    pixels = np.array([[0], [255]], np.float32)
    if interface.pixels is None:
        return (pixels - interface.input.zero_point) * np.float32(interface.input.scale or 1)
    mean, deviation = (np.array(values, np.float32) for values in interface.pixels)
    return (pixels - mean) / deviation


def _range_text(ends: FloatArray) -> str:
    return f"from {ends[0].min():.3g} to {ends[1].max():.3g}"

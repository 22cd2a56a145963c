"""The option `--range` of `flockmq model pack`, which states the ranges to which a model's outputs are clipped."""

from __future__ import annotations

import math
import re
from typing import TYPE_CHECKING, Final

from flockmq.models.packing.output_ranges import why_unfit
from flockmq_agent.contract.errors import ModelUnusable
from flockmq_agent.engine.model_options import BOUND_MAX, BOUNDS_MAX, OutputRange
from flockmq_agent.models.cases import describe_tensors

if TYPE_CHECKING:
    from collections.abc import Sequence

    from flockmq_agent.core.interfaces.backend import Bounds, TensorInfo
    from flockmq_agent.engine.model_options import ModelOptions

_FORM: Final = (
    "OUTPUT=MIN:MAX, such as speed=-0.4:0.8, or command=-0.4:0.8,-2:2 with a range for each element, "
    "or none"
)
_MINUS: Final = re.compile("[-\N{MINUS SIGN}\N{EN DASH}]\\s*")


def parse_ranges(texts: Sequence[str], *, is_detector: bool) -> list[tuple[str, Bounds]]:
    """Return the output's name and the bounds in each value of --range; nothing for `none`. Raises ModelUnusable."""
    if any(text.strip().lower() == "none" for text in texts):
        if len(texts) > 1:
            raise ModelUnusable("--range none contradicts the other ranges; remove it, or them")
        return []
    if texts and is_detector:
        raise ModelUnusable("--range cannot clip a detector, which --format declares; remove one")
    ranges = []
    for text in texts:
        name, _, listed = map(str.strip, text.partition("="))
        pairs = [pair.split(":") for pair in listed.split(",")]
        if not name or any(len(pair) != 2 or not all(map(str.strip, pair)) for pair in pairs):
            raise ModelUnusable(f"--range {text} has the wrong form; write {_FORM}")
        if len(pairs) > BOUNDS_MAX:
            raise ModelUnusable(
                f"--range {name} has {len(pairs)} ranges, and the limit is {BOUNDS_MAX}; write one for all elements"
            )
        bounds = tuple((_bound(name, low), _bound(name, high)) for low, high in pairs)
        for low, high in bounds:
            if low > high:
                raise ModelUnusable(
                    f"--range {name}: the minimum {low:.15g} is above the maximum {high:.15g}; swap them"
                )
        ranges.append((name, bounds))
    return ranges


def _bound(name: str, text: str) -> float:
    try:
        number = float(_MINUS.sub("-", text))
    except ValueError:
        number = math.nan
    if math.isnan(number):
        raise ModelUnusable(
            f"--range {name}: {text.strip()} is not a number; write one such as -0.4"
        )
    if abs(number) > BOUND_MAX:
        raise ModelUnusable(
            f"--range {name}: {text.strip()} is too large; write a number from {-BOUND_MAX:g} to {BOUND_MAX:g}"
        )
    return number


def match_ranges(
    ranges: Sequence[tuple[str, Bounds]], options: ModelOptions, outputs: Sequence[TensorInfo]
) -> tuple[OutputRange, ...]:
    """Return the ranges by position, in the order of the model's outputs. Raises ModelUnusable."""
    positions = {output.graph_name: at for at, output in enumerate(outputs)}
    positions |= {output.name: at for at, output in enumerate(outputs)}
    matched: dict[int, Bounds] = {}
    for name, bounds in ranges:
        if name in options.feedback.values():
            raise ModelUnusable(
                f"--range {name}: --state feeds this output back, so it is not in the results; remove its range"
            )
        if (at := positions.get(name)) is None:
            raise ModelUnusable(
                f"--range {name}: the model has no output of this name; choose from {describe_tensors(outputs)}"
            )
        if at in matched:
            raise ModelUnusable(f"--range lists the output {outputs[at].name} twice; remove one")
        if problem := why_unfit(outputs[at], bounds):
            raise ModelUnusable(f"--range {name}: {problem}")
        matched[at] = bounds
    return tuple(OutputRange(at, bounds) for at, bounds in sorted(matched.items()))


def describe_bounds(output: TensorInfo) -> str:
    """Return the line that says how an output is clipped."""
    ranges = ", ".join(f"[{low:.15g}, {high:.15g}]" for low, high in output.bounds)
    return f"the output {output.name} is clipped to {ranges}"

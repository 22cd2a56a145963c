"""Checks whether ranges fit a model's outputs, and gives a packed version the ranges of an earlier one."""

from __future__ import annotations

from typing import TYPE_CHECKING

import numpy as np
from msgspec.structs import replace

from flockmq.models.packing.builder import load, rerun_sample, tensor_of
from flockmq.models.packing.case_file import run_cases
from flockmq_agent.contract.errors import ModelUnusable
from flockmq_agent.engine.model_kinds import SOURCE_KINDS
from flockmq_agent.engine.model_options import OutputRange
from flockmq_agent.models.cases import describe_tensors

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence

    from flockmq_agent.core.interfaces.backend import Backend, Bounds, TensorInfo
    from flockmq_agent.models.manifest import Draft, Stage


def with_inherited_ranges(
    draft: Draft, ranges: Mapping[str, Bounds], read_file: Callable[[str], bytes]
) -> Draft:
    """Return a version with the ranges of an earlier one. Its sample and its test cases are run again.

    Args:
        draft: The version.
        ranges: See `Draft.named_ranges`.
        read_file: Returns a file of the version by its digest.

    Raises:
        ModelUnusable: The ranges do not fit the version's outputs, or make one of its test cases fail.
        ModelMissing: A file has changed.
    """
    if draft.detection.format:
        raise ModelUnusable("a detector cannot be clipped")
    clipped = draft.with_options(ranges=_match(ranges, draft.results))
    if clipped.options == draft.options:
        return replace(draft, ranges_are="inherited")

    def loaded(part: Draft | Stage) -> Backend:
        variant = next(filter(None, map(part.variant, SOURCE_KINDS)))
        return load(read_file(variant.content.sha256), "its file", variant.kind, clipped.options)

    model, stages = loaded(draft), list(draft.stages)
    run_cases(draft.cases, model, "with these ranges")
    # Clipping turns a quantised output into floats.
    outputs = tuple(tensor_of(each.name, model.output) for each in draft.outputs)
    if stages:
        last = stages[-1]
        output = replace(outputs[0], name=last.output.name) if outputs else last.output
        stages[-1] = replace(last, output=output, sample=rerun_sample(last.sample, loaded(last)))
    sample = rerun_sample(draft.sample, model)
    return replace(
        clipped, outputs=outputs, sample=sample, stages=tuple(stages), ranges_are="inherited"
    )


def _match(ranges: Mapping[str, Bounds], outputs: Sequence[TensorInfo]) -> tuple[OutputRange, ...]:
    """Return the ranges by position. A model's only output may have another name, since exporters choose those."""
    positions = {output.name: at for at, output in enumerate(outputs)}
    if len(outputs) == len(ranges) == 1:
        positions = dict.fromkeys(ranges, 0)
    for name, bounds in ranges.items():
        if name not in positions:
            raise ModelUnusable(f"it has no output {name}, only {describe_tensors(outputs)}")
        if problem := why_unfit(outputs[positions[name]], bounds):
            raise ModelUnusable(f"{name}: {problem}")
    matched = sorted((positions[name], bounds) for name, bounds in ranges.items())
    return tuple(OutputRange(at, bounds) for at, bounds in matched)


def why_unfit(output: TensorInfo, bounds: Bounds) -> str:
    """Return why an output cannot be clipped to these bounds; empty if it can."""
    return _type_problem(output, bounds) or _count_problem(output, bounds)


def _type_problem(output: TensorInfo, bounds: Bounds) -> str:
    """Return why an output's type cannot hold the bounds; empty if it can."""
    if output.is_text or output.dtype == "bool":
        values = "text" if output.is_text else "true or false"
        return f"this output is {values}, and only numbers can be clipped; remove its range"
    if output.is_float:
        return ""
    is_integer = np.issubdtype(output.dtype, np.integer)
    limits = np.iinfo(output.dtype) if is_integer else np.finfo(output.dtype)
    low, high = int(limits.min), int(limits.max)
    for bound in (bound for pair in bounds for bound in pair):
        if is_integer and not bound.is_integer():
            return f"this output is {output.dtype}, which cannot hold {bound:.15g}; write whole numbers"
        if not low <= bound <= high:
            return f"this output is {output.dtype}, which cannot hold {bound:.15g}; stay within {low} to {high}"
    return ""


def _count_problem(output: TensorInfo, bounds: Bounds) -> str:
    """Return why the number of ranges does not suit an output's shape; empty if it does."""
    length = output.shape[-1] if output.shape else 1
    if len(bounds) in {1, length}:
        return ""
    each = f", or {length}, one for each element of its last dimension" if length > 1 else ""
    return f"there are {len(bounds)} ranges, but the output has the shape {output.shape}; write one range{each}"

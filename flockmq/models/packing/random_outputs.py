"""Finds the outputs that a model draws at random, such as the sampled action of a control policy.

A device cannot reproduce such an output, so the version's sample must leave it out. Two fresh loads of a file may draw
the same numbers, so one loaded model is run repeatedly on the same input instead. A file without a random operator is
spared that.
"""

from __future__ import annotations

import math
import time
from typing import TYPE_CHECKING, Final

import numpy as np

from flockmq_agent.engine.model_kinds import Kind
from flockmq_agent.engine.runtimes.stated_classes import operator_codes

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence

    from flockmq_agent.core.interfaces.backend import FloatArray, TensorInfo
    from flockmq_agent.models.manifest import Sample

REPETITIONS_MAX: Final = 256
"""How often the sample is repeated. A policy with discrete actions often draws the same one again: if another action
has a probability of 2 %, these repetitions miss it once in 170 packages (computed)."""
REPEATING_S: Final = 0.5
"""The CPU time after which no further repetition begins. A policy needs far less, but a large detector would otherwise
delay `pack` by a minute. An estimate."""

_NAMED_OPERATORS: Final = (b"Random", b"Multinomial", b"Bernoulli", b"Dropout")
"""Parts of the names of random operators. A file holds those of ONNX, and TFLite's custom ones, as plain text."""
_TFLITE_OPERATORS: Final = frozenset({146, 148, 149, 204})
"""The codes of TFLite's built-in ones, from schema.fbs. Importing LiteRT's schema would take 40 ms (measured)."""


def may_draw_at_random(data: bytes, kind: Kind) -> bool:
    """Return whether a model's file may have a random operator, in any of its subgraphs."""
    if any(name in data for name in _NAMED_OPERATORS):
        return True
    return kind is not Kind.ONNX and not _TFLITE_OPERATORS.isdisjoint(operator_codes(data))


def find_random_spans(
    run_sample: Callable[[], FloatArray], first_output: FloatArray, outputs: Sequence[TensorInfo]
) -> tuple[tuple[int, int], ...]:
    """Return the start and end of each random output within the concatenated outputs.

    Args:
        run_sample: Runs the model on its sample, and returns the concatenated outputs.
        first_output: What an earlier call of `run_sample` has returned.
        outputs: The model's outputs.
    """
    lowest, highest = first_output.copy(), first_output.copy()
    deadline_s = time.process_time() + REPEATING_S
    for _ in range(REPETITIONS_MAX):
        output = run_sample()
        np.minimum(lowest, output, out=lowest)
        np.maximum(highest, output, out=highest)
        if time.process_time() > deadline_s:
            break
    varies = ~np.isclose(lowest, highest, equal_nan=True)
    return tuple((start, end) for _, (start, end) in _spans(outputs) if varies[start:end].any())


def describe_random_outputs(sample: Sample, outputs: Sequence[TensorInfo]) -> Iterator[str]:
    """Yield a note for each output that a sample leaves out."""
    for name, span in _spans(outputs):
        if span in (sample.random_spans or ()):
            yield (
                f"output {name} is random, so the sample does not check it; "
                "a test case that checks it must allow every value that it can produce"
            )


def _spans(outputs: Sequence[TensorInfo]) -> Iterator[tuple[str, tuple[int, int]]]:
    """Yield the name of each numeric output, with its start and end within the concatenated outputs."""
    start = 0
    for output in outputs:
        if not output.is_text:
            end = start + math.prod(output.shape)
            yield output.name, (start, end)
            start = end

"""Base class for model files that can be cut: lists the possible cuts, and explains impossible ones."""

from __future__ import annotations

import difflib
import math
from abc import ABC, abstractmethod
from typing import TYPE_CHECKING, Final, NamedTuple

from flockmq_agent.contract.errors import ModelUnusable
from flockmq_agent.core.interfaces.backend import TensorInfo
from flockmq_agent.engine.tensors.image_input import PictureLayout, picture_layout

if TYPE_CHECKING:
    from collections.abc import Iterable

    from flockmq.features.offloading.cutting.graph import Graph, TensorKey

VALUE_BYTES: Final = {"float32": 4, "int8": 1, "uint8": 1}
"""The tensor types that devices can pass between stages, with their sizes."""
WORK_FRACTION_MIN: Final = 0.1
"""The suggested cut leaves at least this fraction of the work on each side. The value is an estimate, not measured."""
GRID_MAX: Final = 7 * 7
"""The largest feature map, in cells, from which no recognisable picture can be restored.

From MobileNet-V2's maps of 28, 14 and 7 cells a side, a linear decoder restores pictures that correlate with the
original by 0.91, 0.85 and 0.36 (measured); the first shows a face.
"""
NAMED_MAX: Final = 4
"""Maximum number of tensors named in an error message."""


class Activation(NamedTuple):
    """A tensor that depends on the model's input."""

    name: str
    shape: tuple[int, ...]
    dtype: str
    scale: float = 0.0
    """With `zero_point`, converts integers to floats, as in a manifest."""
    zero_point: int = 0
    problem: str = ""
    """Why the tensor cannot be passed between stages; empty if it can."""


class Cut(NamedTuple):
    """A place where a model can be cut."""

    tensor: str
    shape: tuple[int, ...]
    dtype: str
    size_bytes: int
    """Bytes that cross the cut for each inference."""
    work_before: float
    """Fraction of the computation before the cut, from 0 to 1."""
    shows_picture: bool = False
    """Whether the model takes pictures, and a recognisable one can be restored from the tensor."""


def describe_constraint(dtype: str, shape: tuple[int, ...]) -> str:
    """Return why devices cannot pass on tensors of this type and shape; empty if they can."""
    if dtype not in VALUE_BYTES:
        return f"it is {dtype}, and devices pass on only {', '.join(VALUE_BYTES)}"
    if not all(length > 0 for length in shape):
        return f"its shape {shape} is not fixed; export the model with a fixed input shape"
    return ""


class CuttableFile(ABC):
    """A model file that can be cut.

    Args:
        what: The file's name, for messages.
    """

    graph: Graph
    source: TensorKey
    """The input that passes through all stages."""
    joined: tuple[TensorKey, ...]
    """The model's inputs other than `source`. Only the last stage may read them."""
    results: tuple[TensorKey, ...]
    activations: dict[TensorKey, Activation]

    def __init__(self, what: str) -> None:
        self.what = what

    @abstractmethod
    def extract(self, taken: TensorKey, ends: tuple[TensorKey, ...]) -> bytes:
        """Return a model file with the subgraph that computes the tensors `ends` from the tensor `taken`."""

    @abstractmethod
    def locate(self, name: str) -> str:
        """Describe what a name denotes if it is not an activation, such as a weight; empty if it is unknown."""

    def possible(self) -> list[TensorKey]:
        """Return the tensors at which the file can be cut, in the order in which they run."""
        return [key for key in self.graph.cuts if not self._problem(key)]

    def _problem(self, key: TensorKey) -> str:
        """Return why the file cannot be cut at a tensor that is the only link between two parts; empty if it can."""
        if key in self.results:
            return "it is an output of the model"
        if self.joined and self.graph.reads(self.source, (key,)).intersection(self.joined):
            return "it depends on several inputs, and only the last stage can take additional ones"
        return self.activations[self.source].problem or self.activations[key].problem

    def inputs_of(self, taken: TensorKey, ends: tuple[TensorKey, ...]) -> tuple[TensorKey, ...]:
        """Return the inputs of the stage that computes the tensors `ends` from the tensor `taken`."""
        return (taken, *self.joined) if ends == self.results else (taken,)

    def cuts(self) -> list[Cut]:
        """Describe the points where the file can be cut, in the order in which they run."""
        cuts: list[Cut] = []
        source = self.activations[self.source]
        layout = picture_layout(TensorInfo(source.shape, source.dtype))
        whole = self.graph.work(self.graph.between(self.source, self.results)) or 1.0
        for key in self.possible():
            name, shape, dtype, *_ = self.activations[key]
            before = self.graph.work(self.graph.between(self.source, (key,)))
            size_bytes = math.prod(shape) * VALUE_BYTES[dtype]
            shows = layout is not None and _shows_picture(shape, layout, source, cuts)
            cuts.append(Cut(name, shape, dtype, size_bytes, before / whole, shows))
        return cuts

    def explain_no_cuts(self) -> str:
        """Return why a file cannot be cut anywhere."""
        first = next(iter(self.graph.cuts), None)
        if first is None:
            return "it has no point at which only one tensor passes between operators"
        return f"at {self.activations[first].name}, {self._problem(first)}"

    def find(self, names: Iterable[str]) -> list[TensorKey]:
        """Return the tensors with these names, in execution order.

        Raises:
            ModelUnusable: The file cannot be cut at one of them.
        """
        order = self.possible()
        keys = [self._find(name, order) for name in names]
        for key in keys:
            if keys.count(key) > 1:
                raise ModelUnusable(f"--cut lists {self.activations[key].name} twice")
        return sorted(keys, key=order.index)

    def _find(self, name: str, order: list[TensorKey]) -> TensorKey:
        keys = {activation.name: key for key, activation in self.activations.items()}
        key = keys.get(
            name, keys.get(name.partition(";")[0])
        )  # TFLite joins the names of fused operators
        listed = f"`flockmq model cuts {self.what}` lists the possible cuts"
        if key is None:
            if other := self.locate(name):
                raise ModelUnusable(f"{self.what} cannot be cut at {name}: {other}; {listed}")
            possible = [self.activations[candidate].name for candidate in order]
            near = difflib.get_close_matches(name, possible, NAMED_MAX, cutoff=0.5)
            hint = f"; did you mean {' or '.join(near)}?" if near else ""
            raise ModelUnusable(f"{self.what} has no tensor {name}{hint}; {listed}")
        if key in order:
            return key
        raise ModelUnusable(f"{self.what} cannot be cut at {name}: {self._explain(key)}; {listed}")

    def _explain(self, key: TensorKey) -> str:
        """Return why the file cannot be cut at an activation."""
        if key == self.source or key in self.results:
            return "it is the model's input or output"
        crossing = self.graph.crossing(key)
        if crossing is None or not crossing:
            return "it does not lead from the model's input to its output"
        if crossing != {key}:
            names = sorted(self.activations[tensor].name for tensor in crossing)
            more = ", ..." if len(names) > NAMED_MAX else ""
            return (
                f"{len(names)} tensors would cross the cut, but devices can pass on only one: "
                f"{', '.join(names[:NAMED_MAX])}{more}"
            )
        return self._problem(key)


def has_fine_grid(shape: tuple[int, ...], layout: PictureLayout) -> bool:
    """Return whether a vision model's tensor is a feature map of more than GRID_MAX cells, in any layout."""
    match shape:
        case (_, first, second, third):
            # Channels come first or last. The grid is the pair of axes with the picture's proportions, or the larger.
            aspect = layout.width / layout.height
            grids = sorted([(first, second), (second, third)], key=math.prod, reverse=True)
            rows, columns = min(grids, key=lambda grid: abs(math.log(grid[1] / grid[0] / aspect)))
            return rows * columns > GRID_MAX
        case (_, tokens, _):  # a transformer has a token for each cell, and one for the class
            return tokens > GRID_MAX + 1
    return False


def _shows_picture(
    shape: tuple[int, ...], layout: PictureLayout, source: Activation, earlier: list[Cut]
) -> bool:
    """Return whether the picture can be restored from a tensor, given the cuts before it."""
    if len(shape) in {3, 4}:
        return has_fine_grid(shape, layout)
    # A flat tensor that is as large as the one before only rearranges it.
    before, shows = (
        (earlier[-1].shape, earlier[-1].shows_picture) if earlier else (source.shape, True)
    )
    return shows and math.prod(shape) == math.prod(before)


def suggest_cut(cuts: list[Cut]) -> Cut | None:
    """Return the cut with the smallest tensor among those with enough work on both sides, or None."""
    useful = (cut for cut in cuts if WORK_FRACTION_MIN <= cut.work_before <= 1 - WORK_FRACTION_MIN)
    return min(useful, key=lambda cut: cut.size_bytes, default=None)

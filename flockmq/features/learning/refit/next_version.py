"""Makes the next version of a package from a change of its last layer.

The new version keeps the name, options, cases, rollout policy and cuts of the old one, and has a delta from it. Files
for an Edge TPU and shipped labels are left out, since they belong to the old weights.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple

import msgspec
import numpy as np

from flockmq.features.learning.refit.classifier import (
    cpu_variants,
    open_layer,
    scores_output,
)
from flockmq.features.learning.refit.layers.linear import NoLinearLayerError
from flockmq.features.learning.refit.limits import CHANGE_VALUES_MAX
from flockmq.features.offloading.cutting.stages import StagePlan, cut
from flockmq.models.packing.builder import (
    VersionDescription,
    check_sample,
    load,
    make_sample,
)
from flockmq.models.packing.deltas import add_deltas, make_deltas
from flockmq_agent.contract.errors import ModelUnusable
from flockmq_agent.models.file_digests import digests_of
from flockmq_agent.models.manifest import Variant

if TYPE_CHECKING:
    from flockmq.features.learning.refit.layers.linear import LinearLayer
    from flockmq.models.packing.deltas import DeltaAttempt
    from flockmq_agent.core.interfaces.backend import Array
    from flockmq_agent.engine.model_kinds import Kind
    from flockmq_agent.models.manifest import Draft
    from flockmq_agent.models.packages.package import Package

DIFFERENCE_MAX: Final = 0.1
"""Relative distance up to which two files have the same last layer. Quantising moves it less. An estimate."""


class NextVersion(NamedTuple):
    """The arguments of `write_package`, and how its deltas came about."""

    draft: Draft
    contents: dict[Kind, bytes]
    deltas: dict[str, bytes]
    stages: dict[str, bytes]
    attempts: list[DeltaAttempt]


def check_layers(package: Package) -> tuple[int, int]:
    """Return the numbers of classes and features in a package's last layer.

    Raises:
        ModelUnusable: The package cannot be refitted.
        ModelMissing: A file is missing or has changed.
    """
    try:
        layer = _common_layer(package)
    except NoLinearLayerError as error:
        raise ModelUnusable(
            f"{package.draft.name} cannot be refitted, because {error}; a refit needs a classifier that ends in a "
            "linear layer"
        ) from None
    return layer.classes, layer.features


def next_version(package: Package, version: str, classes: Array, change: Array) -> NextVersion:
    """Apply a change to each file of a package that `check_layers` has accepted.

    Raises:
        ModelUnusable: The new files fail a case, or disagree with each other.
    """
    old, contents = package.draft, {}
    for variant in cpu_variants(old):
        layer = open_layer(package.read(variant.kind), variant.kind, old.options)
        layer.add(classes, change)
        contents[variant.kind] = bytes(layer.data)
    files = {kind: (f"the refitted {kind} file", data) for kind, data in contents.items()}
    kind, (what, data) = next(iter(files.items()))
    low, high, seed = old.sample.low, old.sample.high, old.sample.seed
    described = VersionDescription(old.name, version, old.task, old.rollout, low, high, seed, None)
    sample = make_sample(described, load(data, what, kind, old.options), data=old.sample.data)
    tolerance = max(sample.tolerance, old.sample.tolerance)
    draft = msgspec.structs.replace(
        old,
        version=version,
        variants=tuple(
            Variant(kind=at, content=digests_of(content)) for at, content in contents.items()
        ),
        sample=msgspec.structs.replace(sample, tolerance=tolerance),
        deltas=(),
        stages=(),
        labels_file=msgspec.UNSET,
    )
    for kind, (what, data) in files.items():
        check_sample(draft, kind, data, what)
    stages: dict[str, bytes] = {}
    if old.stages:
        tensors = [stage.input.name for stage in old.stages[1:]]
        plans = [StagePlan(stage.name, stage.needs) for stage in old.stages]
        draft, stages, _ = cut(draft, described, files, tensors, plans)
    attempts = make_deltas(draft, contents, [package])
    draft, deltas = add_deltas(draft, attempts)
    return NextVersion(draft, contents, deltas, stages, attempts)


def _common_layer(package: Package) -> LinearLayer:
    """Return the last layer that all files of a package have. Raises NoLinearLayerError."""
    if package.draft.detection.format:
        raise NoLinearLayerError("it is a detector")
    first, *others = (
        _checked_layer(package, variant.kind) for variant in cpu_variants(package.draft)
    )
    if not all(_is_same(first.matrix(), layer.matrix()) for layer in others):
        raise NoLinearLayerError("its TFLite and ONNX files differ in their last layers")
    return first


def _checked_layer(package: Package, kind: Kind) -> LinearLayer:
    """Return the last layer of a file. Raises NoLinearLayerError."""
    data, options = package.read(kind), package.draft.options
    outputs = load(data, str(package.paths[kind]), kind, options).outputs
    layer = open_layer(data, kind, options)
    if np.prod(outputs[scores_output(options)].shape) != layer.classes:
        raise NoLinearLayerError("its last layer scores several positions, as in a detector")
    if 2 * (layer.features + 1) > CHANGE_VALUES_MAX:
        raise NoLinearLayerError(
            f"its last layer has {layer.features:,} inputs, and the limit is {CHANGE_VALUES_MAX // 2 - 1:,}"
        )
    if not np.isfinite(layer.matrix()).all():
        raise NoLinearLayerError("its last layer contains NaN or infinity")
    return layer


def _is_same(one: Array, other: Array) -> bool:
    if one.shape != other.shape:
        return False
    return bool(np.linalg.norm(one - other) <= DIFFERENCE_MAX * np.linalg.norm(one))

"""Decides whether a version can be refitted, and opens the last layer of its files."""

from __future__ import annotations

from hashlib import sha256
from typing import TYPE_CHECKING

import msgspec

from flockmq.features.learning.refit.layers.linear import NoLinearLayerError
from flockmq.features.learning.refit.layers.onnx_layer import onnx_layer
from flockmq.features.learning.refit.layers.tflite_layer import tflite_layer
from flockmq_agent.core.interfaces.backend import RuntimeUnavailable, StateKind
from flockmq_agent.engine.model_kinds import SOURCE_KINDS, Kind
from flockmq_agent.engine.model_options import AS_DECLARED

if TYPE_CHECKING:
    from flockmq.features.learning.refit.layers.linear import LinearLayer
    from flockmq_agent.engine.model_options import ModelOptions
    from flockmq_agent.models.manifest import Draft, Variant


def cpu_variants(draft: Draft) -> list[Variant]:
    """Return the files that a refit rewrites. Devices fit on the first."""
    return [variant for kind in SOURCE_KINDS if (variant := draft.variant(kind))]


def version_id(draft: Draft) -> str:
    """Return a digest of what decides a version's answers, without its name, compiled files and inherited ranges."""
    files = [variant.content.sha256 for variant in cpu_variants(draft)]
    options = draft.as_stated().declared or AS_DECLARED
    return sha256(msgspec.json.encode((files[:1], options))).hexdigest()


def scores_output(options: ModelOptions) -> int:
    """Return the position of the output with the scores."""
    return options.classes.output if options.classes else 0


def open_layer(data: bytes, kind: Kind, options: ModelOptions) -> LinearLayer:
    """Return the last layer of a classifier's file, which a runtime has loaded before. Raises NoLinearLayerError."""
    if options.state is StateKind.KEPT or any(options.bindings):
        raise NoLinearLayerError("it has state, a --constant or an input of variable length")
    try:
        layer = (onnx_layer if kind is Kind.ONNX else tflite_layer)(data, scores_output(options))
    except RuntimeUnavailable:
        raise NoLinearLayerError(
            "its layers can only be read with LiteRT, which needs a 64-bit system"
        ) from None
    if layer.classes < 2:
        raise NoLinearLayerError("it has a single score, and a refit needs one for each class")
    if not (layer.gives_probabilities or options.classes or options.softmax is not None):
        raise NoLinearLayerError(
            "it has neither a softmax nor class names; if it is a classifier, pack it with --labels"
        )
    return layer

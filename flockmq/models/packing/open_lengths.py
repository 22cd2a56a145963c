"""Fixes the input length that a model's file leaves open, such as the number of a waveform's samples.

An input's length is its last open dimension, and its other open dimensions become 1. A first dimension is the batch,
unless no input has any other open one.

The length is written into the file. But ONNX Runtime checks every branch of a model against fixed shapes, such as
Silero VAD's for another sample rate. If it then refuses the file, the package's options have the shapes instead.
"""

from __future__ import annotations

import struct
from typing import TYPE_CHECKING, Any

import msgspec

from flockmq_agent.contract.errors import ModelUnusable
from flockmq_agent.core.interfaces.backend import InferenceError, RuntimeUnavailable
from flockmq_agent.engine.model_kinds import Kind
from flockmq_agent.engine.runtimes.onnx import find_runtime
from flockmq_agent.engine.runtimes.tflite_schema import load_schema
from flockmq_agent.models.packages.onnx_metadata import facts_of, with_inputs

if TYPE_CHECKING:
    from flockmq_agent.engine.model_options import ModelOptions


def has_open_length(data: bytes, kind: Kind) -> bool:
    """Return whether an uncompiled model file has an input with a dynamic dimension."""
    return not kind.traits.source and bool(open_shapes(data, kind))


def with_length(
    what: str, data: bytes, kind: Kind, length: int, options: ModelOptions
) -> tuple[bytes, ModelOptions]:
    """Return a file and its options with a fixed length in all inputs that are not fed back. Raises ModelUnusable."""
    if kind.traits.source:
        return data, options  # the compiler has fixed its shapes
    shapes = {
        name: shape
        for name, shape in open_shapes(data, kind).items()
        if name not in options.feedback
    }
    if not shapes:
        raise ModelUnusable(f"{what} has no input of variable length; remove --length")
    has_batch = any(0 in shape[1:] for shape in shapes.values())
    fixed = {}
    for name, shape in shapes.items():
        lengths = [length or 1 for length in shape]
        last = max(at for at, length in enumerate(shape) if not length)
        if last or not has_batch:
            lengths[last] = length
        fixed[name] = tuple(lengths)
    if kind is Kind.ONNX:
        rewritten = with_inputs(data, fixed, {})
        try:
            find_runtime().load(rewritten, 1)
        except InferenceError:
            return data, msgspec.structs.replace(options, shapes=fixed)
        return rewritten, options
    return with_tflite_shapes(data, fixed), options


def with_tflite_shapes(data: bytes, fixed: dict[str, tuple[int, ...]]) -> bytes:
    """Return a TFLite file in which the named inputs have these shapes. Raises ModelUnusable."""
    changed = bytearray(data)
    for name, tensor in _tflite_inputs(changed).items():
        if name in fixed:
            tensor.ShapeAsNumpy()[:] = tensor.ShapeSignatureAsNumpy()[:] = fixed[name]
    return bytes(changed)


def open_shapes(data: bytes, kind: Kind) -> dict[str, tuple[int, ...]]:
    """Return the shapes of the inputs that have open dimensions, which are 0."""
    if kind is Kind.ONNX:
        shapes = facts_of(data).inputs
    else:
        shapes = {
            name: tuple(map(tensor.ShapeSignature, range(tensor.ShapeSignatureLength())))
            for name, tensor in _tflite_inputs(bytearray(data)).items()
        }
    # Some exporters write -1, which protobuf stores as a huge number.
    normalised = {
        name: tuple(n if 0 < n < 2**63 else 0 for n in shape) for name, shape in shapes.items()
    }
    return {name: shape for name, shape in normalised.items() if 0 in shape}


def _tflite_inputs(data: bytearray) -> dict[str, Any]:
    """Return writable views of a TFLite file's inputs, by the names that callers see. Raises ModelUnusable."""
    try:
        model = load_schema().Model.GetRootAs(data)
        graph = model.Subgraphs(0)
        names = {int(index): graph.Tensors(index).Name() for index in graph.InputsAsNumpy()}
        if model.SignatureDefsLength():
            signature = model.SignatureDefs(0)
            entries = map(signature.Inputs, range(signature.InputsLength()))
            names |= {entry.TensorIndex(): entry.Name() for entry in entries}
        return {(name or b"").decode(): graph.Tensors(index) for index, name in names.items()}
    except RuntimeUnavailable as error:
        raise ModelUnusable(f"an input of variable length needs LiteRT: {error.reason}") from None
    except (struct.error, AttributeError, TypeError, ValueError) as error:
        raise ModelUnusable(f"the TFLite file is damaged: {error}") from None

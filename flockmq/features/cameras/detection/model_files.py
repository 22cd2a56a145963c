"""Reads the files of a camera's local detection model, and normalises ONNX detectors.

An ONNX file may have a dynamic image size, extra inputs that are constant for a given size, and several outputs. The
normalised copy has one input and one output, which is faster and lets other devices run it.
"""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Final

import numpy as np

from flockmq.features.cameras.detection.formats import (
    FORMATS,
    JOINED,
    TARGET_SIZE,
    Format,
    main_output,
)
from flockmq.models.packing.onnx_weights import embed_weights
from flockmq_agent.contract.errors import AgentError, ModelMissing, SensorError
from flockmq_agent.engine.model_kinds import Kind, kind_of
from flockmq_agent.engine.runtimes.stated_classes import (
    NOTHING_STATED,
    StatedClasses,
    stated_classes,
)
from flockmq_agent.engine.versions import ModelFile
from flockmq_agent.models.file_digests import read_model, sha256_of
from flockmq_agent.models.limits import LOCAL_MODEL_BYTES_MAX
from flockmq_agent.models.packages.onnx_metadata import (
    facts_of,
    with_inputs,
    with_joined_outputs,
    with_only_output,
)

if TYPE_CHECKING:
    import numpy.typing as npt

    from flockmq.features.cameras.options import Options
    from flockmq_agent.models.packages.onnx_metadata import OnnxFacts

YOLO_CELL: Final = 32
"""The sides of a YOLO's input must be multiples of this, or for some models of twice this."""
CHANNEL_COUNTS: Final = (1, 3)
"""Of a grey and of a colour image. They show whether an input has its channels first or last."""
PIXEL_MASK: Final = "pixel_mask"
"""The second input of some DETR files: 1 for each pixel that belongs to the image."""


class ImageSizeError(ValueError):
    """A model's input size is missing, or differs from the size fixed in its file.

    Args:
        problem: The error text, which is meant to follow the model's name.
        is_missing: Whether the size is missing, rather than different.
    """

    def __init__(self, problem: str, *, is_missing: bool = False) -> None:
        super().__init__(problem)
        self._is_missing = is_missing

    def remedy(self, example: str, option: str) -> str:
        """Return the advice for the user, given how the size option is spelt in their context."""
        if self._is_missing:
            return f"add {example}, the width and height that it was trained with"
        return f"remove {option}"


def read_files(options: Options) -> dict[Kind, ModelFile]:
    """Return the files of `model` and `edge_tpu_model`.

    Raises:
        SensorError: A file cannot be read, or its type does not match `format`.
    """
    data = _read(options.model)
    kind = kind_of(data)
    if kind is Kind.ONNX and not facts_of(data).outputs:
        raise SensorError(
            f"the model {options.model} in [sensor] is not an ONNX or TFLite file, or is damaged; export "
            "a PyTorch model (.pt) to ONNX first"
        )
    if kind.traits.source:
        raise SensorError(
            f"the model {options.model} in [sensor] does not load on a CPU, because it was compiled for the "
            f"{kind.traits.accelerator}; put the {kind.traits.source} file that it was made from in model, and a "
            "Coral's file in edge_tpu_model"
        )
    if not suits(Format(options.format), kind):
        raise SensorError(
            f"the model {options.model} is {'an ONNX' if kind is Kind.ONNX else 'a TFLite'} file; set format in "
            f"[sensor] to what it was exported from, one of "
            f"{', '.join(candidate for candidate in Format if suits(candidate, kind))}"
        )
    if kind is Kind.ONNX:
        data = _as_onnx(options, data)
    files: dict[Kind, ModelFile] = {kind: ModelFile(data, sha256_of(data))}
    if options.edge_tpu_model:
        compiled = _read(options.edge_tpu_model)
        files[Kind.EDGETPU] = ModelFile(compiled, sha256_of(compiled))
    return files


def suits(format_: Format, kind: Kind) -> bool:
    """Return whether a detector of a format may be a file of this kind."""
    return format_.is_yolo or (format_ is Format.SSD) != (kind is Kind.ONNX)


def read_stated_classes(options: Options) -> StatedClasses:
    """Return what the file of `model` states about its classes, if there is one. Raises SensorError."""
    return stated_classes(_read(options.model)) if options.model else NOTHING_STATED


def _read(path: str) -> bytes:
    try:
        return read_model(Path(path), LOCAL_MODEL_BYTES_MAX)
    except ModelMissing as error:
        raise SensorError(
            f"the model {path} in [sensor]: {error}; give the path of a detection model, such as a TFLite file "
            "of Coral"
        ) from None


def _as_onnx(options: Options, data: bytes) -> bytes:
    """Return an ONNX file with its weights, one input and one output. Raises SensorError."""
    try:
        data, _ = embed_weights(Path(options.model), data, LOCAL_MODEL_BYTES_MAX)
        return as_detector(data, Format(options.format), options.size)
    except AgentError as error:
        raise SensorError(f"the model in [sensor]: {error}") from None
    except ImageSizeError as error:
        remedy = error.remedy("size = [640, 640]", "size")
        raise SensorError(f"the model {options.model} {error}; {remedy}, in [sensor]") from None


def as_detector(data: bytes, format_: Format, size: tuple[int, int] | None) -> bytes:
    """Return an ONNX file that has one output, and whose only input is an image of a fixed size.

    Args:
        data: The file, with its weights.
        format_: The model's format.
        size: Width and height of the input, if the file leaves them open. For a YOLO they are rounded up to whole grid
            cells.

    Raises:
        ImageSizeError: `size` is missing, or differs from the size in the file.
    """
    outputs, traits = facts_of(data).outputs, FORMATS[format_]
    for output_names in filter(None, (traits.output_names, traits.other_output_names)):
        if outputs.keys() >= set(output_names):
            data = with_joined_outputs(data, output_names, JOINED)
            break
    if len(outputs) > 1 and not traits.output_names and (name := main_output(outputs)):
        data = with_only_output(data, name)
    return with_image_size(data, size, in_cells=not traits.placing.distorts)


def has_image_input(data: bytes) -> bool:
    """Return whether an ONNX file has an image input."""
    return _image_input(facts_of(data)) is not None


def _image_input(facts: OnnxFacts) -> str | None:
    """Return the name of the image input; None if there is none."""
    return next((name for name, shape in facts.inputs.items() if len(shape) == 4), None)


def with_image_size(data: bytes, size: tuple[int, int] | None, *, in_cells: bool = False) -> bytes:
    """Return an ONNX file whose input is one image of a fixed size.

    Args:
        data: The file.
        size: Width and height of the input, if the file leaves them open.
        in_cells: Whether to round the size up to whole grid cells of a YOLO.

    Raises:
        ImageSizeError: `size` is missing, or differs from the size in the file.
    """
    facts = facts_of(data)
    image_input = _image_input(facts)
    if image_input is None:
        return data  # the loader will report why it cannot be used
    takes = facts.inputs[image_input]
    shape = fixed_shape(takes, size, in_cells=in_cells)
    constants: dict[str, npt.NDArray[np.int64]] = {}
    if TARGET_SIZE in facts.inputs:
        constants[TARGET_SIZE] = np.array([[shape[3], shape[2]]])  # width comes first
    if PIXEL_MASK in facts.inputs:
        constants[PIXEL_MASK] = np.ones((1, *shape[2:]), np.int64)
    if shape == takes and not constants:
        return data
    return with_inputs(data, {image_input: shape}, constants)


def fixed_shape(
    takes: tuple[int, ...], size: tuple[int, int] | None, *, in_cells: bool
) -> tuple[int, ...]:
    """Return a model's input shape with its dynamic dimensions fixed to `size`. Raises ImageSizeError."""
    if takes[3] in CHANNEL_COUNTS and takes[1] not in CHANNEL_COUNTS:
        batch, channels, *grid = fixed_shape(
            (takes[0], takes[3], *takes[1:3]), size, in_cells=in_cells
        )
        return (batch, *grid, channels)
    sides = takes[2:]  # height and width, 0 if they are dynamic
    if size is None:
        if not all(sides):
            raise ImageSizeError("does not specify the size of its input images", is_missing=True)
        size = sides[1], sides[0]
    size_sides = size[1], size[0]
    if any(fixed not in {0, side} for fixed, side in zip(sides, size_sides, strict=True)):
        height, width = (fixed or side for fixed, side in zip(sides, size_sides, strict=True))
        raise ImageSizeError(f"expects images of {[width, height]}, not {list(size)}")
    if in_cells:
        size_sides = whole_cells(size_sides[0]), whole_cells(size_sides[1])
    grown = (fixed or side for fixed, side in zip(sides, size_sides, strict=True))
    return (takes[0] or 1, takes[1] or 3, *grown)


def whole_cells(side: int) -> int:
    """Keep a side that suits most YOLOs; round any other up to the next length that suits all YOLOs."""
    return side if side % YOLO_CELL == 0 else -(-side // (2 * YOLO_CELL)) * 2 * YOLO_CELL

"""Reads the files of a camera's own detection model, and the names of its classes.

An ONNX file may leave the size of its pictures open, have further inputs, which are the same for every picture of that
size, and several outputs. The loaded copy has one input and one output, which is faster, and lets other devices run it.
"""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Final

import numpy as np

from flockmq_agent.contract.errors import AgentError, ModelMissing, SensorError
from flockmq_agent.inference.engine.failover_client import ModelFile
from flockmq_agent.inference.engine.model_kinds import Kind
from flockmq_agent.inference.engine.runtimes.tflite import FILE_IDENTIFIER, FILE_IDENTIFIER_AT
from flockmq_agent.inference.models.content import read_model, sha256_of
from flockmq_agent.inference.models.limits import LOCAL_MODEL_BYTES_MAX
from flockmq_agent.inference.models.packages.onnx_metadata import (
    facts_of,
    with_inputs,
    with_joined_outputs,
    with_only_output,
)
from flockmq_agent.inference.models.packing.onnx_weights import embed_weights
from flockmq_agent.sensors.camera.detection.detections import read_label_file
from flockmq_agent.sensors.camera.detection.formats import (
    FORMATS,
    JOINED,
    TARGET_SIZE,
    Format,
    main_output,
)
from flockmq_agent.sensors.camera.detection.label_notations import Labels, labels_of

if TYPE_CHECKING:
    import numpy.typing as npt

    from flockmq_agent.inference.models.packages.onnx_metadata import OnnxFacts
    from flockmq_agent.sensors.camera.options import Options

__all__ = [
    "PictureSizeMisfit",
    "as_detector",
    "labels_in",
    "read_files",
    "read_own_labels",
    "takes_pictures",
    "with_picture_size",
]

YOLO_CELL: Final = 32
"""Sides of a YOLO's pictures are multiples of this, for some models of twice as much."""
PIXEL_MASK: Final = "pixel_mask"
"""The second input of some DETR files: 1 for each pixel that belongs to the picture."""
NAMES: Final = "names"
"""The classes in an ONNX file's metadata, as exporters of YOLO write them."""


class PictureSizeMisfit(ValueError):
    """The size of a model's pictures is missing, or another one than in the file.

    Args:
        problem: Continues a sentence about the model.
        is_missing: Whether it has to be given.
    """

    def __init__(self, problem: str, *, is_missing: bool = False) -> None:
        super().__init__(problem)
        self._is_missing = is_missing

    def remedy(self, example: str, option: str) -> str:
        """Return what to do, with the option as the reader writes it."""
        if self._is_missing:
            return f"add {example}, the width and height of its training"
        return f"remove {option}"


def read_files(options: Options) -> dict[Kind, ModelFile]:
    """Return the files of `model` and `edge_tpu_model`.

    Raises:
        SensorError: One cannot be read, or is not of the kind that `format` has.
    """
    data = _read(options.model)
    if data[FILE_IDENTIFIER_AT] != FILE_IDENTIFIER and not facts_of(data).outputs:
        raise SensorError(
            f"the model {options.model} in [sensor] is no ONNX or TFLite file, or damaged; export one of "
            "PyTorch (.pt) to ONNX first"
        )
    if options.format != "ssd":
        data = _as_onnx(options, data)
        return {Kind.ONNX: ModelFile(data, sha256_of(data))}
    if facts_of(data).inputs:
        raise SensorError(
            f"the model {options.model} is an ONNX file; set format in [sensor] to what it was exported from, "
            f"one of {', '.join(each for each in Format if each != Format.SSD)}"
        )
    files = {Kind.TFLITE: ModelFile(data, sha256_of(data))}
    if options.edge_tpu_model:
        compiled = _read(options.edge_tpu_model)
        files[Kind.EDGETPU] = ModelFile(compiled, sha256_of(compiled))
    return files


def read_own_labels(options: Options) -> Labels | None:
    """Return the names of the classes, from `labels` or `model`; None if there are none.

    Raises:
        SensorError: The file of `labels` cannot be used.
    """
    if options.labels:
        return read_label_file(Path(options.labels))
    if options.format == "ssd":
        return None
    return labels_in(_read(options.model))


def labels_in(data: bytes) -> Labels | None:
    """Return the names of the classes in a model file; None if it has none."""
    text = facts_of(data).metadata.get(NAMES, "")
    try:
        return labels_of(text) if text else None
    except ValueError:
        return None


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
    if data[FILE_IDENTIFIER_AT] == FILE_IDENTIFIER:
        raise SensorError(
            f'format in [sensor]: "{options.format}" is for ONNX files, but {options.model} is a TFLite file; '
            "remove format, or export the model to ONNX"
        )
    try:
        data, _ = embed_weights(Path(options.model), data, LOCAL_MODEL_BYTES_MAX)
        return as_detector(data, Format(options.format), options.size)
    except AgentError as error:
        raise SensorError(f"the model in [sensor]: {error}") from None
    except PictureSizeMisfit as error:
        remedy = error.remedy("size = [640, 640]", "size")
        raise SensorError(f"the model {options.model} {error}; {remedy}, in [sensor]") from None


def as_detector(data: bytes, format_: Format, size: tuple[int, int] | None) -> bytes:
    """Return an ONNX file that takes only pictures, of one size, and has one output.

    Args:
        data: The file, with its weights.
        format_: Its format.
        size: Width and height of its pictures, if it leaves them open. Those of a YOLO grow to whole cells.

    Raises:
        PictureSizeMisfit: `size` is missing, or another one than in the file.
    """
    outputs, traits = facts_of(data).outputs, FORMATS[format_]
    for parts in filter(None, (traits.parts, traits.other_parts)):
        if outputs.keys() >= set(parts):
            data = with_joined_outputs(data, parts, JOINED)
            break
    if len(outputs) > 1 and not traits.parts and (name := main_output(outputs)):
        data = with_only_output(data, name)
    return with_picture_size(data, size, in_cells=not traits.placing.distorts)


def takes_pictures(data: bytes) -> bool:
    """Return whether an ONNX file has an input for pictures."""
    return _pictures_in(facts_of(data)) is not None


def _pictures_in(facts: OnnxFacts) -> str | None:
    """Return the name of the input for pictures."""
    return next((name for name, shape in facts.inputs.items() if len(shape) == 4), None)


def with_picture_size(
    data: bytes, size: tuple[int, int] | None, *, in_cells: bool = False
) -> bytes:
    """Return an ONNX file that takes one picture, of one size.

    Args:
        data: The file.
        size: Width and height of its pictures, if it leaves them open.
        in_cells: Whether these grow to whole cells of a YOLO.

    Raises:
        PictureSizeMisfit: `size` is missing, or another one than in the file.
    """
    facts = facts_of(data)
    pictures = _pictures_in(facts)
    if pictures is None:
        return data  # who loads it says why it cannot be used
    takes = facts.inputs[pictures]
    shape = _closed(takes, size, in_cells=in_cells)
    constants: dict[str, npt.NDArray[np.int64]] = {}
    if TARGET_SIZE in facts.inputs:
        constants[TARGET_SIZE] = np.array([[shape[3], shape[2]]])  # width comes first
    if PIXEL_MASK in facts.inputs:
        constants[PIXEL_MASK] = np.ones((1, *shape[2:]), np.int64)
    if shape == takes and not constants:
        return data
    return with_inputs(data, {pictures: shape}, constants)


def _closed(
    takes: tuple[int, ...], size: tuple[int, int] | None, *, in_cells: bool
) -> tuple[int, ...]:
    """Return the shape of a model's input with a size. Raises PictureSizeMisfit."""
    sides = takes[2:]  # height and width, 0 if they are open
    if size is None:
        if not all(sides):
            raise PictureSizeMisfit("leaves the size of its pictures open", is_missing=True)
        size = sides[1], sides[0]
    given = size[1], size[0]
    if any(fixed not in {0, side} for fixed, side in zip(sides, given, strict=True)):
        height, width = (fixed or side for fixed, side in zip(sides, given, strict=True))
        raise PictureSizeMisfit(f"takes pictures of {[width, height]}, not {list(size)}")
    if in_cells:
        given = _whole_cells(given[0]), _whole_cells(given[1])
    grown = (fixed or side for fixed, side in zip(sides, given, strict=True))
    return (takes[0] or 1, takes[1] or 3, *grown)


def _whole_cells(side: int) -> int:
    """Return the next side that fits each YOLO, or the same if it fits most."""
    return side if side % YOLO_CELL == 0 else -(-side // (2 * YOLO_CELL)) * 2 * YOLO_CELL

"""Prepares image models for packing, and adds the metadata that cameras need to use a detection model."""

from __future__ import annotations

from typing import TYPE_CHECKING

import msgspec

from flockmq.cli.output.text import print_line
from flockmq.features.cameras.capture.libraries import OPENCV
from flockmq.features.cameras.detection.class_names import right_names
from flockmq.features.cameras.detection.formats import JOINED, Format
from flockmq.features.cameras.detection.model import (
    DetectionModel,
    ModelDescription,
    ModelSettings,
)
from flockmq.features.cameras.detection.model_files import (
    ImageSizeError,
    as_detector,
    fixed_shape,
    has_image_input,
    suits,
    with_image_size,
)
from flockmq.features.cameras.frames import ImageFit
from flockmq.models.packing.builder import IMAGE_DIMENSIONS
from flockmq.models.packing.open_lengths import open_shapes, with_tflite_shapes
from flockmq_agent.contract.errors import ModelUnusable
from flockmq_agent.engine.model_kinds import Kind, kind_of
from flockmq_agent.engine.runtimes.stated_classes import NOTHING_STATED, stated_classes
from flockmq_agent.models.label_files.reader import read_label_file
from flockmq_agent.models.manifest import Detection
from flockmq_agent.models.packages.onnx_metadata import facts_of

if TYPE_CHECKING:
    from collections.abc import Sequence
    from pathlib import Path

    from flockmq.cli.commands.model.packing_options import DetectorOptions
    from flockmq.features.cameras.frames import Picture
    from flockmq_agent.models.manifest import Draft


def prepare_detector(
    files: Sequence[tuple[str, bytes]], options: DetectorOptions
) -> list[tuple[str, bytes]]:
    """Convert the files so that remote workers can run them: a detector gets one input and one output.

    Raises:
        ModelUnusable: A file does not match the given format.
    """
    if not options.format:
        return [(name, _with_fixed_size(name, data, options.size)) for name, data in files]
    if options.format not in set(Format):
        raise ModelUnusable(f"--format {options.format} is unknown; use one of {', '.join(Format)}")
    format_ = Format(options.format)
    prepared = []
    for name, data in files:
        kind = kind_of(data)
        if not suits(format_, kind):
            kinds = "TFLite" if format_ is Format.SSD else "ONNX"
            raise ModelUnusable(f"--format {format_} is for {kinds} files, and {name} is not one")
        try:
            fixed = as_detector(data, format_, options.size) if kind is Kind.ONNX else data
        except ImageSizeError as error:
            raise _size_error(name, error) from None
        prepared.append((name, fixed))
    return prepared


def _with_fixed_size(name: str, data: bytes, size: tuple[int, int] | None) -> bytes:
    """Fix the image size of a model that is not a detector, if a size is given. Raises ModelUnusable."""
    if size is None:
        return data
    kind = kind_of(data)
    if kind.traits.source:
        return data  # the compiler has fixed its shapes
    try:
        if kind is Kind.TFLITE:
            return _tflite_with_size(name, data, size)
        if not has_image_input(data):
            raise ModelUnusable(f"--size is for ONNX files with image input, and {name} is not one")
        return with_image_size(data, size)
    except ImageSizeError as error:
        raise _size_error(name, error) from None


def _tflite_with_size(name: str, data: bytes, size: tuple[int, int]) -> bytes:
    """Fix the size that a TFLite file leaves open. Raises ImageSizeError, ModelUnusable."""
    fixed = {
        input_name: fixed_shape(shape, size, in_cells=False)
        for input_name, shape in open_shapes(data, Kind.TFLITE).items()
        if len(shape) == IMAGE_DIMENSIONS
    }
    if not fixed:
        raise ModelUnusable(f"{name} has no image input of variable size; remove --size")
    return with_tflite_shapes(data, fixed)


def _size_error(name: str, error: ImageSizeError) -> ModelUnusable:
    return ModelUnusable(f"{name} {error}; {error.remedy('--size 640 640', '--size')}")


def describe_detector(
    draft: Draft, options: DetectorOptions, files: Sequence[tuple[str, bytes]]
) -> Draft:
    """Return the draft with the detector's format and class labels added.

    Raises:
        ModelUnusable: The model does not match the format, or the labels contradict it.
        SensorError: The labels cannot be read.
    """
    (name, data), labels = files[0], read_label_file(options.labels) if options.labels else None
    if not draft.is_single_tensor:
        raise ModelUnusable(f"{name} has no fixed output; export it with fixed shapes")
    # Of a version's files, the first gives the default names, but any may contradict the labels.
    of_files = [stated_classes(each) for _, each in (files if labels else files[:1])]
    stated = next((each for each in of_files if each != NOTHING_STATED), NOTHING_STATED)
    output = next(iter(facts_of(data).outputs), JOINED)  # only ONNX files have output names here
    outputs = ((output, draft.outputs[0].shape),)
    try:
        model = DetectionModel(
            ModelDescription(name, draft.inputs[0].shape, outputs, stated),
            ModelSettings(options.format, labels),
        )
    except ValueError as error:
        raise ModelUnusable(f"{name} {error}") from None
    names = tuple(model.names.get(number, "") for number in range(max(model.names, default=-1) + 1))
    draft = msgspec.structs.replace(
        draft,
        detection=Detection(format=model.format, labels=names),
        own_keys=options.own_keys or msgspec.UNSET,
    )
    if draft.options.channels == "rgb" and not model.is_bgr:
        draft = draft.with_options(channels=None)  # the format's order, which every release can run
    if contradiction := model.contradiction:
        problem = f"{name} {contradiction.why}; {contradiction.do}"
        right = right_names(model.names, stated)
        if contradiction.is_certain and not options.tolerates(draft, right):
            raise ModelUnusable(problem)
        print_line(f"warning: {problem}")
    return draft


def read_stretched(path: Path, size: tuple[int, int]) -> Picture:
    """Read a photo, and stretch it to a model's height and width. Raises SensorError, ModelUnusable."""
    try:
        from flockmq.features.cameras import photo_check  # noqa: PLC0415 - OpenCV is optional
        from flockmq.features.cameras.capture import opencv  # noqa: PLC0415 - OpenCV is optional
    except ImportError as error:
        raise ModelUnusable(f"this needs OpenCV: {error}; {OPENCV.how_to_install()}") from None
    return opencv.prepared(photo_check.read_photo(path), size, ImageFit.STRETCHED)

"""Packs models that take pictures, detection models with what cameras need to know of them."""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

import msgspec

from flockmq_agent.contract.errors import ModelUnusable
from flockmq_agent.inference.engine.model_kinds import Kind
from flockmq_agent.inference.engine.tensors.image_input import Pixels
from flockmq_agent.inference.models.manifest import Detection
from flockmq_agent.inference.models.packages.onnx_metadata import facts_of
from flockmq_agent.inference.models.packing.builder import kind_of
from flockmq_agent.sensors.camera.detection.detections import read_label_file
from flockmq_agent.sensors.camera.detection.formats import JOINED, Format
from flockmq_agent.sensors.camera.detection.model import DetectionModel, Wanted
from flockmq_agent.sensors.camera.detection.model_files import (
    PictureSizeMisfit,
    as_detector,
    labels_in,
    takes_pictures,
    with_picture_size,
)

if TYPE_CHECKING:
    from collections.abc import Sequence
    from pathlib import Path

    from flockmq_agent.inference.models.manifest import Draft

__all__ = ["DetectorOptions", "describe_detector", "prepare_detector"]


class DetectorOptions(NamedTuple):
    """What a person has said about a detection model."""

    format: str = ""
    """Empty: it is none."""
    labels: Path | None = None
    size: tuple[int, int] | None = None
    """Width and height of its pictures, if its file leaves them open."""


def prepare_detector(
    files: Sequence[tuple[str, bytes]], options: DetectorOptions
) -> list[tuple[str, bytes]]:
    """Return the files so that other devices can run them: detectors with one input and one output.

    Raises:
        ModelUnusable: They are not of the format.
    """
    if not options.format:
        if options.labels:
            raise ModelUnusable("--labels needs --format, such as --format yolo")
        return [(name, _of_one_size(name, data, options.size)) for name, data in files]
    if options.format not in set(Format):
        raise ModelUnusable(f"--format {options.format} is unknown; use one of {', '.join(Format)}")
    format_ = Format(options.format)
    prepared = []
    for name, data in files:
        if (kind_of(data) is Kind.ONNX) == (format_ is Format.SSD):
            kinds = "TFLite" if format_ is Format.SSD else "ONNX"
            raise ModelUnusable(f"--format {format_} is for {kinds} files, and {name} is none")
        try:
            fixed = data if format_ is Format.SSD else as_detector(data, format_, options.size)
        except PictureSizeMisfit as error:
            raise _misfit(name, error) from None
        prepared.append((name, fixed))
    return prepared


def _of_one_size(name: str, data: bytes, size: tuple[int, int] | None) -> bytes:
    """Return a model that is no detector, with pictures of a size if one is given. Raises ModelUnusable."""
    if size is None:
        return data
    if kind_of(data) is not Kind.ONNX or not takes_pictures(data):
        raise ModelUnusable(f"--size is for ONNX files that take pictures, and {name} is none")
    try:
        return with_picture_size(data, size)
    except PictureSizeMisfit as error:
        raise _misfit(name, error) from None


def _misfit(name: str, error: PictureSizeMisfit) -> ModelUnusable:
    return ModelUnusable(f"{name} {error}; {error.remedy('--size 640 640', '--size')}")


def describe_detector(
    draft: Draft, options: DetectorOptions, files: Sequence[tuple[str, bytes]]
) -> Draft:
    """Return a draft with what cameras need to know.

    Raises:
        ModelUnusable: The model is not of the format, or has another number of classes.
        SensorError: The labels cannot be read.
    """
    if not options.format:
        return draft
    labels = read_label_file(options.labels) if options.labels else labels_in(files[0][1])
    model = DetectionModel(Format(options.format), labels, Wanted(), Pixels(127.5, 127.5))
    if not draft.plain:
        raise ModelUnusable(f"{files[0][0]} has no fixed output; export it with fixed shapes")
    try:
        output = next(
            iter(facts_of(files[0][1]).outputs), JOINED
        )  # a TFLite file has no such facts
        model.fit(draft.inputs[0].shape, {output: draft.outputs[0].shape})
    except ValueError as error:
        raise ModelUnusable(f"{files[0][0]} {error}") from None
    names = tuple(model.names.get(number, "") for number in range(max(model.names, default=-1) + 1))
    return msgspec.structs.replace(draft, detection=Detection(format=model.format, labels=names))

"""Pre- and post-processing for a camera's detection model, based on its format and its classes."""

from __future__ import annotations

import difflib
from typing import TYPE_CHECKING, Final, NamedTuple

import numpy as np

from flockmq_agent.contract.errors import SensorError
from flockmq_agent.inference.engine.tensors.detection_outputs import BOX, COLUMNS
from flockmq_agent.inference.engine.tensors.image_input import Pixels
from flockmq_agent.optional.cameras.detection.detections import detections_of, match_names
from flockmq_agent.optional.cameras.detection.formats import (
    FORMATS,
    JOINED,
    Format,
    FormatMismatchError,
    ImageFit,
)
from flockmq_agent.optional.cameras.detection.letterbox import place, unpad_boxes
from flockmq_broker.api.runtime import get_logger

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from flockmq_agent.core.interfaces.backend import FloatArray, InputArray
    from flockmq_agent.inference.models.label_files.label_notations import Labels
    from flockmq_agent.optional.cameras.capture.reader import Frame, Picture
    from flockmq_agent.optional.cameras.detection.detections import Detection
    from flockmq_agent.optional.cameras.detection.formats import FormatTraits

    Shapes = Mapping[str, tuple[int, ...]]

logger = get_logger(__name__)

NORMALISED_MAX: Final = 3
"""The largest coordinate of normalised boxes. If no detection exceeds it, a YOLO gives fractions of its input instead
of pixels, as most TFLite exports do to suit 8-bit outputs. As pixels, such coordinates would put all objects within
three pixels of the top left corner."""


class ClassSelection(NamedTuple):
    """The user's options that refer to classes by name."""

    kinds: Sequence[str] = ()
    """Names of the wanted objects; empty: all."""
    heights_m: Mapping[str, float] = {}

    def among(self, labels: Mapping[int, str]) -> tuple[frozenset[str], dict[str, float]]:
        """Return the labels of the wanted kinds, and the heights by label.

        Raises:
            SensorError: None of the wanted names is a label.
        """
        matched, unknown = match_names(self.kinds, labels)
        if unknown:
            problem = f"kinds in [sensor]: {describe_unknown_class(unknown[0], labels)}"
            if not any(kind in labels.values() for kind in self.kinds):
                raise SensorError(problem)
            logger.warning("%s", problem)  # release 0.1.0 accepted this, and counted the known ones
        heights, unknown = match_names(self.heights_m, labels)
        if unknown:
            logger.warning("heights_m in [sensor]: %s", describe_unknown_class(unknown[0], labels))
        heights_m = {label: self.heights_m[name] for name, label in heights.items()}
        return frozenset(matched.values()), heights_m


class DetectionModel:
    """Prepares images for one detection model, and decodes its outputs.

    Args:
        format_: The model's format.
        labels: The names of its classes; None if unknown.
        selection: The user's options that refer to these classes.
        pixels: How pixels are normalised, if the format leaves it open.

    Raises:
        SensorError: None of the wanted names is a label.
    """

    def __init__(
        self, format_: Format, labels: Labels | None, selection: ClassSelection, pixels: Pixels
    ) -> None:
        self.format = format_
        self._traits = FORMATS.get(format_)
        self._labels = labels
        self.pixels = pixels
        if self._traits is not None:
            self.pixels = Pixels(self._traits.mean, self._traits.deviation)
        self._names = {} if labels is None else labels.fit(None)
        self.kinds, self.heights_m = selection.among(self._names)
        self._warned: set[str] = set()
        """The warnings about the model's results that have already been logged."""

    def fit(self, takes: tuple[int, ...], outputs: Shapes) -> tuple[int, int]:
        """Check that the loaded model has this format and these classes. Return its input's height and width.

        Args:
            takes: Shape of the model's input.
            outputs: Shapes of its outputs, by name.

        Raises:
            ValueError: The model does not match. The message says why and what to do, and is meant to follow the
                model's name.
        """
        if self.format is Format.RTDETR and len(outputs) == 1 and JOINED not in outputs:
            self.format = Format.RTDETR_YOLO
            self._traits = FORMATS[self.format]
        if self._traits is not None and JOINED in outputs:
            joined = {JOINED: np.broadcast_to(np.float32(0), outputs[JOINED])}
            outputs = {name: tensor.shape for name, tensor in self._traits.split(joined).items()}
        size, classes = _fit_shapes(self.format, takes, outputs)
        if classes is None and min(self._names, default=0) == 1:  # a partial list may begin at 1
            logger.warning(
                "the labels have no name for class 0, which is every model's first class; if the others are off by "
                "one, number them from 0, without an empty line above"
            )
        if self._labels is not None and self._traits is not None:
            try:
                self._names = _fit_labels(self._labels, classes, self._traits)
            except ValueError as problem:
                others = _matching_formats(outputs, size, self._labels)
                advice = f", or set format = {others} if it is one" if others else ""
                raise ValueError(f"{problem}{advice}") from None
        return size

    @property
    def placing(self) -> ImageFit:
        """How a frame is fitted into the model's input."""
        return ImageFit.STRETCHED if self._traits is None else self._traits.placing

    @property
    def names(self) -> Mapping[int, str]:
        """Class number to name."""
        return self._names

    def fill(self, picture: Picture, into: InputArray) -> None:
        """Write an RGB image into the model's input, as raw pixel values."""
        target = into[0]
        if not _has_colours_last(into.shape):
            target = target.transpose(1, 2, 0)
        if self._traits is not None and self._traits.is_bgr:
            target = target[..., ::-1]
        place(picture, self.placing, target)

    def read(
        self,
        outputs: Mapping[str, FloatArray],
        takes: tuple[int, ...],
        frame: Frame,
        score_min: float,
    ) -> list[Detection]:
        """Return the wanted objects in a frame, best score first.

        Args:
            outputs: The model's outputs, by name.
            takes: Shape of the model's input.
            frame: The frame that was the model's input.
            score_min: Minimum score of a detection.
        """
        if self._traits is None:
            ((rows,),) = outputs.values()
        else:
            target = _image_size(takes)
            rows = self._traits.decode(self._split(outputs), target, score_min)
            if self.format.is_yolo:
                self._undo_normalisation(rows, takes)
            height, width = frame.picture.shape[:2]
            unpad_boxes(rows, (height, width), frame.aspect, self.placing, target)
        return detections_of(rows[None], self._names, self.kinds, score_min)

    def _undo_normalisation(self, rows: FloatArray, takes: tuple[int, ...]) -> None:
        """Correct the boxes of a YOLO in place, if they were decoded as pixels but are fractions."""
        size = _image_size(takes)
        as_given = rows[:, BOX] * np.array((*size, *size), np.float32)
        if not 0 < as_given.max(initial=0) <= NORMALISED_MAX:
            return
        if self.format is Format.YOLO_END2END and not _has_colours_last(takes):
            # Channels-first exports give pixels. An RT-DETR has the same shape, but gives fractions in another format.
            self._warn_once(
                "the model finds objects that are smaller than a pixel, so it is probably an RT-DETR; set format = "
                '"rtdetr"'
            )
        else:
            rows[:, BOX] = as_given

    def _split(self, outputs: Mapping[str, FloatArray]) -> Mapping[str, FloatArray]:
        """Return the outputs under their own names, without the scores of a "no object" class."""
        assert self._traits is not None, "the caller checked it"
        arrays = self._traits.split(outputs)
        if self._traits.may_name_nothing:
            scores = self._traits.output_names[-1]
            if arrays[scores].shape[-1] - 1 not in self._names:
                if self._names and arrays[scores][..., -1].max() > 0:
                    self._warn_once(
                        "the model finds objects of its last class, for which the labels have no name, so the others "
                        "are probably off by one; number them from 1, as in `1 person`"
                    )
                return {**arrays, scores: arrays[scores][..., :-1]}
        return arrays

    def _warn_once(self, problem: str) -> None:
        """Log a warning about the model's results, once per text."""
        if problem not in self._warned:
            self._warned.add(problem)
            logger.warning("%s", problem)


def _has_colours_last(takes: tuple[int, ...]) -> bool:
    """Return whether a model's input is one image of shape (1, height, width, 3), as is usual for TFLite."""
    return len(takes) == 4 and takes[0] == 1 and takes[3] == 3


def _image_size(takes: tuple[int, ...]) -> tuple[int, int]:
    """Return the height and width of a model's input."""
    return (takes[1], takes[2]) if _has_colours_last(takes) else (takes[2], takes[3])


def _fit_shapes(
    format_: Format, takes: tuple[int, ...], outputs: Shapes
) -> tuple[tuple[int, int], int | None]:
    """Return the height and width of a model's input, and the number of its classes if its outputs show it.

    Args:
        format_: The format that the user has configured.
        takes: Shape of the model's input.
        outputs: Shapes of its outputs, by name.

    Raises:
        ValueError: The shapes do not fit the format. The message says why and what to do, and is meant to follow the
            model's name.
    """
    traits = FORMATS.get(format_)
    if traits is None:
        return _fit_ssd(takes, outputs), None
    has_colours_first = len(takes) == 4 and takes[:2] == (1, 3)
    if not (has_colours_first or (format_.is_yolo and _has_colours_last(takes))):
        raise ValueError(
            f"takes {takes}, but {format_} takes (1, 3, height, width); export it for one picture, with colours first"
        )
    size = _image_size(takes)
    try:
        return size, traits.classes_of(outputs, size)
    except FormatMismatchError as problem:
        others = _matching_formats(outputs, size)
        advice = f"set format = {others}" if others else "export it without changes to its outputs"
        raise ValueError(
            f"returns {_shown(outputs)}, but {format_} has {problem}; {advice}"
        ) from None


def _fit_labels(labels: Labels, classes: int | None, traits: FormatTraits) -> dict[int, str]:
    """Return class number to name. Raises ValueError."""
    return labels.fit(classes, may_name_nothing=traits.may_name_nothing)


def _fit_ssd(takes: tuple[int, ...], outputs: Shapes) -> tuple[int, int]:
    """Return the height and width of an SSD model's input. Raises ValueError."""
    output_shape = next(iter(outputs.values()), ())
    if _has_colours_last(takes) and len(output_shape) == 3 and output_shape[2] == COLUMNS:
        return _image_size(takes)
    others = _matching_formats(outputs, _image_size(takes)) if len(takes) == 4 else ""
    advice = f"; for a YOLO set format = {others}" if others else ""
    raise ValueError(
        f"takes {takes} and returns {output_shape}; an SSD takes (1, height, width, 3) and ends with "
        f"TFLite_Detection_PostProcess{advice}"
    )


def _matching_formats(outputs: Shapes, size: tuple[int, int], labels: Labels | None = None) -> str:
    """Return a human-readable list of the formats that match these outputs and the number of labels."""
    fitting = []
    for name, traits in FORMATS.items():
        try:
            classes = traits.classes_of(outputs, size)
            if labels is not None:
                _fit_labels(labels, classes, traits)
        except ValueError:
            continue
        fitting.append(f'"{name}"')
    return " or ".join(fitting)


def _shown(outputs: Shapes) -> str:
    return ", ".join(f"{name} {shape}" for name, shape in list(outputs.items())[:8])


def describe_unknown_class(name: str, labels: Mapping[int, str]) -> str:
    """Explain that a name in an option is none of the labels."""
    label_names = list(labels.values())
    near = difflib.get_close_matches(name.casefold(), label_names, n=1)
    advice = f'did you mean "{near[0]}"?' if near else f"known are: {', '.join(label_names[:20])}"
    if not labels:
        advice = "set labels to the file with the model's names"
    return f'no class is called "{name}"; {advice}'

"""Pre- and post-processing for a camera's detection model, based on its format and its classes.

A version's package says how frames are sized and scaled, and names the classes. The camera's `format`, `labels`, `mean`
and `deviation` only fill in what it leaves open, which for a bare file is everything.
"""

from __future__ import annotations

import contextlib
import difflib
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple

import numpy as np

from flockmq.features.cameras.detection.class_names import (
    name_classes,
    own_labels,
    renumbered,
)
from flockmq.features.cameras.detection.detections import detections_of, match_names
from flockmq.features.cameras.detection.formats import FORMATS, JOINED, Format, FormatMismatchError
from flockmq.features.cameras.detection.letterbox import place, unpad_boxes
from flockmq.features.cameras.detection.model_files import whole_cells
from flockmq.features.cameras.frames import FrameSize, ImageFit
from flockmq_agent.engine.detection_outputs import BOX, COLUMNS
from flockmq_agent.engine.runtimes.stated_classes import NOTHING_STATED
from flockmq_agent.engine.tensors.image_input import Pixels
from flockmq_agent.models.label_files.label_notations import Labels
from flockmq_agent.models.label_files.reader import read_label_file
from flockmq_broker.api.runtime import get_logger

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence

    from flockmq.features.cameras.detection.class_names import Contradiction
    from flockmq.features.cameras.detection.detections import Detection
    from flockmq.features.cameras.frames import Frame, Picture
    from flockmq.features.cameras.options import Options
    from flockmq_agent.core.interfaces.backend import FloatArray, InputArray
    from flockmq_agent.engine.model_options import ChannelOrder, PixelScaling
    from flockmq_agent.engine.runtimes.stated_classes import StatedClasses
    from flockmq_agent.models import manifest

    Shapes = Mapping[str, tuple[int, ...]]

logger = get_logger(__name__)

NORMALISED_MAX: Final = 3
"""The largest coordinate of normalised boxes. If no detection exceeds it, a YOLO gives fractions of its input instead
of pixels, as most TFLite exports do to suit 8-bit outputs. As pixels, such coordinates would put all objects within
three pixels of the top left corner."""
MODELS_MAX: Final = 6
"""Number of models that a camera keeps prepared: its file, and during a rollout two versions, each as published and as
helpers describe it."""


@dataclass(frozen=True)
class ModelSettings:
    """What a user has configured for a detection model; see `Options`."""

    format: str
    labels: Labels | None = None
    kinds: Sequence[str] = ()
    heights_m: Mapping[str, float] = field(default_factory=dict)
    pixels: Pixels = Pixels(127.5, 127.5)  # noqa: RUF009 - a tuple
    size: tuple[int, int] | None = None
    _warned: set[str] = field(default_factory=set)

    @classmethod
    def of(cls, options: Options) -> ModelSettings:
        """Return the settings of a camera. Raises SensorError if the file of `labels` cannot be used."""
        labels = read_label_file(Path(options.labels)) if options.labels else None
        pixels = Pixels(options.mean, options.deviation)
        return cls(options.format, labels, options.kinds, options.heights_m, pixels, options.size)

    def warn_once(self, problem: str) -> None:
        """Log a warning about these settings, once per text."""
        if problem not in self._warned:
            self._warned.add(problem)
            logger.warning("%s", problem)


class ModelDescription(NamedTuple):
    """What is known about a detection model, whichever source runs it."""

    title: str = ""
    """What messages call it."""
    takes: tuple[int, ...] | None = None
    """The shape of its input; None before it is loaded."""
    outputs: tuple[tuple[str, tuple[int, ...]], ...] = ()
    """The name and the shape of each output; empty if it is a version with several inputs or outputs."""
    stated: StatedClasses = NOTHING_STATED
    packed: manifest.Detection | None = None
    """The format and the names in its package; None for a bare file."""
    pixels: PixelScaling | None = None
    may_be_renamed: bool = False
    """Whether the camera's `labels` may rename the package's classes, as a camera that asks other devices may."""
    own_keys: tuple[str, ...] = ()
    """See `Draft.own_keys`."""
    channels: ChannelOrder | None = None
    """The channel order in its package; None leaves it to the format."""

    @classmethod
    def of_version(
        cls, version: manifest.Draft, stated: StatedClasses = NOTHING_STATED
    ) -> ModelDescription:
        """Describe a packed version."""
        takes = next((tensor.shape for tensor in version.inputs), ())
        outputs = tuple((JOINED, tensor.shape) for tensor in version.outputs)
        title = f"version {version.version} of {version.name}"
        return cls(
            title,
            takes,
            outputs,
            stated,
            version.detection,
            version.options.pixels,
            own_keys=version.own_keys or (),
            channels=version.options.channels,
        )


class DetectionModel:
    """Prepares images for one detection model, and turns its outputs into labelled boxes.

    Raises:
        ValueError: The model does not fit its format or its labels. The message says why and what to do, and is meant
            to follow the model's name.
    """

    def __init__(self, description: ModelDescription, settings: ModelSettings) -> None:
        self.description = description
        self._warn_once = settings.warn_once
        self.format = _format_of(description, settings)
        self._traits = traits = FORMATS.get(self.format)
        self.pixels = Pixels(traits.mean, traits.deviation) if traits else settings.pixels
        if description.pixels:
            self.pixels = Pixels(*description.pixels)
        self.is_bgr = traits is not None and traits.is_bgr
        if description.channels:
            self.is_bgr = description.channels == "bgr"
        self.frame_size: FrameSize | None = None
        """The frames that the model wants; None before it is loaded."""
        self.names: Mapping[int, str] = {}
        """Class number to name."""
        self.has_packed_names = False
        self.contradiction: Contradiction | None = None
        """How these names contradict the model's file."""
        self.renumbered = ""
        """A class because of whose number the camera's `labels` do not rename those of the package."""
        self.overruled_keys: list[str] = []
        """The camera's keys for which the package has other values, and does not say that it means to."""
        self._fit(settings)
        kinds, unknown = match_names(settings.kinds, self.names)
        self.kinds = frozenset(kinds.values())
        self.missing_kind = describe_unknown_class(unknown[0], self.names) if unknown else ""
        """Says which of the wanted kinds is no label; empty if all are."""
        heights, unknown = match_names(settings.heights_m, self.names)
        if unknown and (self.names or self.frame_size):
            problem = describe_unknown_class(unknown[0], self.names)
            self._warn_once(f"heights_m in [sensor]: {problem}")
        self.heights_m = {label: settings.heights_m[name] for name, label in heights.items()}

    def _fit(self, settings: ModelSettings) -> None:
        """Check the shapes against the format, and name the classes. Raises ValueError."""
        description, traits, classes = self.description, self._traits, None
        outputs, size = dict(description.outputs), (0, 0)
        if description.takes is not None:
            if traits is not None and JOINED in outputs:
                joined = {JOINED: np.broadcast_to(np.float32(0), outputs[JOINED])}
                outputs = {name: tensor.shape for name, tensor in traits.split(joined).items()}
            size, classes = _fit_shapes(self.format, description.takes, outputs)
            self.frame_size = FrameSize(size[1], size[0], self.placing)
        name = partial(
            name_classes,
            classes=classes,
            stated=description.stated,
            may_name_nothing=traits is not None and traits.may_name_nothing,
            is_ssd=traits is None,
        )
        if description.packed is not None:
            self.overruled_keys = _overruled_keys(description, settings, size, name)
        labels = settings.labels
        if description.packed is not None and any(description.packed.labels):
            labels = Labels({at: each for at, each in enumerate(description.packed.labels) if each})
            self.has_packed_names = True
        elif description.packed is None and labels is None and traits is not None:
            labels = own_labels(description.stated)
        if labels is None:
            return
        try:
            self.names, self.contradiction = name(labels)
        except ValueError as problem:
            others = _matching_formats(outputs, size, labels)
            advice = f", or set format = {others} if it is one" if others else ""
            raise ValueError(f"{problem}{advice}") from None
        if self.has_packed_names and description.may_be_renamed and settings.labels is not None:
            with contextlib.suppress(ValueError):  # they belong to another version
                self._rename(*name(settings.labels))
        if self.frame_size and classes is None and min(self.names, default=0) == 1:
            self._warn_once(  # a partial list may begin at 1
                "the labels have no name for class 0, which is every model's first class; if the others are off by "
                "one, number them from 0, without an empty line above"
            )

    def _rename(self, names: Mapping[int, str], contradiction: Contradiction | None) -> None:
        """Take the camera's names in place of the package's, if some are new and none is renumbered."""
        self.renumbered = next((names[at] for at in renumbered(names, self.names)), "")
        if not self.renumbered and not {*names.values()} <= {*self.names.values()}:
            self.names, self.contradiction, self.has_packed_names = names, contradiction, False

    @property
    def placing(self) -> ImageFit:
        """How a frame is fitted into the model's input."""
        return ImageFit.STRETCHED if self._traits is None else self._traits.placing

    def fill(self, picture: Picture, into: InputArray) -> None:
        """Write an RGB image into the model's input, as raw pixel values."""
        target = into[0]
        if not _has_colours_last(into.shape):
            target = target.transpose(1, 2, 0)
        if self.is_bgr:
            target = target[..., ::-1]
        place(picture, self.placing, target)

    def read(
        self, outputs: Mapping[str, FloatArray], frame: Frame, score_min: float
    ) -> list[Detection]:
        """Return the wanted objects in a frame, best score first.

        Args:
            outputs: The model's outputs, by name.
            frame: The frame that was the model's input.
            score_min: Minimum score of a detection.
        """
        if self._traits is None:
            ((rows,),) = outputs.values()
        else:
            takes = self.description.takes
            assert takes is not None, "the model has run"
            target = image_size(takes)
            rows = self._traits.decode(self._split(outputs), target, score_min)
            if self.format.is_yolo:
                self._undo_normalisation(rows, takes)
            height, width = frame.picture.shape[:2]
            unpad_boxes(rows, (height, width), frame.aspect, self.placing, target)
        return detections_of(rows[None], self.names, self.kinds, score_min)

    def _undo_normalisation(self, rows: FloatArray, takes: tuple[int, ...]) -> None:
        """Correct the boxes of a YOLO in place, if they were decoded as pixels but are fractions."""
        size = image_size(takes)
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
            if arrays[scores].shape[-1] - 1 not in self.names:
                if self.names and arrays[scores][..., -1].max() > 0:
                    self._warn_once(
                        "the model finds objects of its last class, for which the labels have no name, so the others "
                        "are probably off by one; number them from 1, as in `1 person`"
                    )
                return {**arrays, scores: arrays[scores][..., :-1]}
        return arrays


def _overruled_keys(
    description: ModelDescription,
    settings: ModelSettings,
    size: tuple[int, int],
    name: Callable[[Labels], tuple[Mapping[int, str], object]],
) -> list[str]:
    """See `DetectionModel.overruled_keys`. `size` is the height and the width, and `name` fits labels to the model."""

    def names_of(labels: Labels) -> Mapping[int, str] | None:
        with contextlib.suppress(ValueError):
            return name(labels)[0]
        return None

    packed = description.packed
    labels = None if description.may_be_renamed else settings.labels
    assert packed is not None, "the caller checked it"
    own = Labels({at: each for at, each in enumerate(packed.labels) if each})
    # The default format counts as unset, and packing turns "rtdetr" into "rtdetr-yolo" where the file needs that.
    formats = {
        "",
        settings.format,
        *([Format.RTDETR_YOLO] if settings.format == Format.RTDETR else []),
    }
    differs = {
        "labels": labels is not None and any(packed.labels) and names_of(labels) != names_of(own),
        "format": settings.format != Format.SSD and packed.format not in formats,
        "size": any(
            side not in {wanted, whole_cells(wanted)}
            for wanted, side in zip(settings.size or (), size[::-1], strict=False)
        ),
    }
    return [key for key in differs if differs[key] and key not in description.own_keys]


def _format_of(description: ModelDescription, settings: ModelSettings) -> Format:
    """Return the format that the package names, or else the configured one. Raises ValueError."""
    name = (description.packed.format if description.packed else "") or settings.format
    if name not in set(Format):
        raise ValueError(
            f"has the format {name}, which this release does not know; upgrade flockmq"
        )
    if description.takes is not None and not description.outputs:
        raise ValueError("has several inputs or outputs; pack a detector with --format")
    outputs = dict(description.outputs)
    if name == Format.RTDETR and len(outputs) == 1 and JOINED not in outputs:
        return Format.RTDETR_YOLO
    return Format(name)


def _has_colours_last(takes: tuple[int, ...]) -> bool:
    """Return whether a model's input is one image of shape (1, height, width, 3), as is usual for TFLite."""
    return len(takes) == 4 and takes[0] == 1 and takes[3] == 3


def image_size(takes: tuple[int, ...]) -> tuple[int, int]:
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
            f"takes {takes}, but {format_} takes (1, 3, height, width); export it for one image, with channels first"
        )
    size = image_size(takes)
    try:
        return size, traits.classes_of(outputs, size)
    except FormatMismatchError as problem:
        others = _matching_formats(outputs, size)
        advice = f"set format = {others}" if others else "export it without changes to its outputs"
        raise ValueError(
            f"returns {_shown(outputs)}, but {format_} has {problem}; {advice}"
        ) from None


def _fit_ssd(takes: tuple[int, ...], outputs: Shapes) -> tuple[int, int]:
    """Return the height and width of an SSD model's input. Raises ValueError."""
    output_shape = next(iter(outputs.values()), ())
    if _has_colours_last(takes) and len(output_shape) == 3 and output_shape[2] == COLUMNS:
        return image_size(takes)
    others = _matching_formats(outputs, image_size(takes)) if len(takes) == 4 else ""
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
                labels.fit(classes, may_name_nothing=traits.may_name_nothing)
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
    advice = (
        f'did you mean "{near[0]}"?' if near else f"known classes: {', '.join(label_names[:20])}"
    )
    if not labels:
        advice = "set labels to the file with the model's class names"
    return f'no class is called "{name}"; {advice}'

"""Tests a camera's settings on a photo: which objects its model finds, and in which zones. Needs OpenCV.

The model runs in a worker, with the same preprocessing as on a device.
"""

from __future__ import annotations

import asyncio
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple, cast

import cv2
import numpy as np
from msgspec.structs import replace

from flockmq.features.cameras.capture.opencv import prepared
from flockmq.features.cameras.capture.photo import PHOTO_BYTES_MAX
from flockmq.features.cameras.capture.rotation import rotated
from flockmq.features.cameras.detection.detections import match_names
from flockmq.features.cameras.detection.detector import Detector
from flockmq.features.cameras.detection.formats import JOINED
from flockmq.features.cameras.detection.letterbox import Masks
from flockmq.features.cameras.detection.model import (
    DetectionModel,
    ModelDescription,
    ModelSettings,
)
from flockmq.features.cameras.frames import Frame
from flockmq.features.cameras.tracking.regions import foot_of
from flockmq.models.packing.builder import load
from flockmq_agent.contract.errors import SensorError
from flockmq_agent.core.interfaces.backend import InferenceError
from flockmq_agent.engine.model_kinds import kind_of
from flockmq_agent.engine.runtimes.stated_classes import stated_classes
from flockmq_agent.engine.tensors.image_input import ImageBackend
from flockmq_agent.world.floor.geometry import contains
from flockmq_broker.api.errors import SecretUnusable
from flockmq_broker.api.runtime import write_file

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence
    from pathlib import Path

    from flockmq.features.cameras.detection.detections import Detection
    from flockmq.features.cameras.frames import Picture
    from flockmq.features.cameras.geometry.polygons import Point
    from flockmq.features.cameras.options import Options
    from flockmq_agent.models.manifest import Draft

POLL_S: Final = 0.2
"""Interval for checking whether the model has failed to start."""
OBJECT, ZONE, LINE, WHITE = (0, 130, 0), (190, 100, 0), (0, 0, 210), (255, 255, 255)
"""BGR colours on which white text is readable."""
FONT: Final = cv2.FONT_HERSHEY_SIMPLEX


class PhotoResult(NamedTuple):
    """The result of running a camera's model on a photo."""

    objects: list[tuple[Detection, tuple[str, ...]]]
    """Each detection, with the zones that contain it."""
    width: int
    height: int
    """Size of the model's input."""
    ms: float
    """Duration of the inference."""


def read_photo(path: Path, degrees: int = 0) -> Picture:
    """Read a photo as BGR, and turn it clockwise.

    Raises:
        SensorError: The file cannot be read, or is not an image.
    """
    try:
        with path.open("rb") as file:
            data = file.read(PHOTO_BYTES_MAX)
    except OSError as error:
        raise SensorError(f"the photo {path} cannot be read: {error.strerror}") from None
    try:
        photo = cv2.imdecode(np.frombuffer(data, np.uint8), cv2.IMREAD_COLOR) if data else None
    except cv2.error:
        photo = None
    if photo is None:
        raise SensorError(f"{path} is not an image that OpenCV can read; give a JPEG or PNG file")
    return np.ascontiguousarray(rotated(cast("Picture", photo), degrees))


async def find_objects(options: Options, photo: Picture) -> PhotoResult:
    """Run a camera's own model on a photo.

    Raises:
        SensorError: The settings cannot be used, or the model does not run.
    """
    detector = Detector(replace(options, detector=None))
    starting = asyncio.create_task(detector.start())
    try:
        while not starting.done():
            await asyncio.wait({starting}, timeout=POLL_S)
            if detector.problem:  # a device would retry instead
                raise SensorError(f"the model {options.model} does not run: {detector.problem}")
        height, width = starting.result()
        frame = _frame_of(photo, detector.model, Masks(options.masks))
        _, result = await detector.infer_filled(partial(detector.model.fill, frame.picture))
    except InferenceError as error:
        raise SensorError(f"the model {options.model} has failed: {error.reason}") from None
    finally:
        starting.cancel()
        await detector.stop()
    detections = detector.model.read(result.outputs, frame, options.score_min)
    objects = [
        (
            detection,
            tuple(
                name
                for name, zone in options.zones.items()
                if contains(zone, *foot_of(detection.box))
            ),
        )
        for detection in detections
    ]
    return PhotoResult(objects, width, height, result.invoke_ns / 1e6)


class KindFinder:
    """Runs a packed version in this process, and says which of a camera's kinds it finds.

    Args:
        draft: The version.
        data: Its TFLite or ONNX file.
        options: The keys of `[sensor]`.

    Raises:
        SensorError: The camera cannot use the version.
        ModelUnusable: The file does not load.
    """

    def __init__(self, draft: Draft, data: bytes, options: Options) -> None:
        description = ModelDescription.of_version(draft, stated_classes(data))
        settings = ModelSettings.of(replace(options, kinds=(), heights_m={}))
        try:
            self.model = DetectionModel(description, settings)
        except ValueError as error:
            raise SensorError(f"{description.title} {error}") from None
        backend = load(data, description.title, kind_of(data), draft.options)
        self._backend = ImageBackend(backend, self.model.pixels)
        self._masks, self._options = Masks(options.masks), options
        self._labels, _ = match_names(options.kinds, self.model.names)

    def kinds_in(self, photo: Picture) -> set[str]:
        """Return the kinds in a BGR photo, spelt as in `kinds`, or else in lower case. Raises SensorError."""
        model, pixels = self.model, np.empty(self._backend.input.shape, np.uint8)
        frame = _frame_of(photo, model, self._masks)
        model.fill(frame.picture, pixels)
        try:
            outputs = {JOINED: self._backend.invoke(pixels)}
        except InferenceError as error:
            raise SensorError(f"{model.description.title} does not run: {error.reason}") from None
        labels = {each.kind for each in model.read(outputs, frame, self._options.score_min)}
        if not self._options.kinds:
            return set(map(str.casefold, labels))
        return {kind for kind, label in self._labels.items() if label in labels}


def _frame_of(photo: Picture, model: DetectionModel, masks: Masks) -> Frame:
    """Return a BGR photo as a camera would deliver it to a loaded model."""
    assert model.frame_size is not None, "the model is loaded"
    width, height, placing = model.frame_size
    picture = masks.apply(prepared(photo, (height, width), placing))
    return Frame(picture, captured_ns=0, aspect=photo.shape[1] / photo.shape[0])


def draw(photo: Picture, options: Options, result: PhotoResult) -> Picture:
    """Return a copy of the photo, annotated with masks, zones, lines and objects."""
    drawn = np.ascontiguousarray(Masks(options.masks).apply(photo))
    height, width = drawn.shape[:2]
    pen = _Pen(drawn, max(1, round(max(height, width) / 500)))
    for name, zone in options.zones.items():
        pen.polyline(zone, ZONE, is_closed=True)
        pen.write(name, zone[0], ZONE)
    for name, line in options.lines.items():
        pen.polyline(line, LINE, is_closed=False)
        pen.arrow_to_the_right(line, LINE)
        pen.write(f"{name}: in", line[0], LINE)
    for (kind, score, (top, left, bottom, right)), _ in reversed(result.objects):  # the best on top
        pen.polyline(((left, top), (right, top), (right, bottom), (left, bottom)), OBJECT)
        pen.write(f"{kind} {score:.2f}", (left, top), OBJECT)
    return drawn


def write_photo(photo: Picture, path: Path) -> None:
    """Write an image in the format that the path's suffix names.

    Raises:
        SensorError: The format is not supported, or the file cannot be written.
    """
    try:
        done, data = cv2.imencode(path.suffix or ".jpg", photo)
    except cv2.error:
        done = False
    if not done:
        raise SensorError(f"{path}: OpenCV writes no {path.suffix} files; choose .jpg or .png")
    try:
        write_file(path, data.tobytes())
    except SecretUnusable as error:
        raise SensorError(str(error)) from None


class _Pen:
    """Draws on an image, with coordinates given as fractions of its size."""

    def __init__(self, picture: Picture, width: int) -> None:
        self._picture = picture
        self._width = width

    def polyline(
        self, points: Iterable[Point], colour: Sequence[int], *, is_closed: bool = True
    ) -> None:
        """Draw the sides of a polygon, or a line."""
        pixels = np.array([self._to_pixels(point) for point in points], np.int32)
        cv2.polylines(self._picture, [pixels], is_closed, colour, self._width, cv2.LINE_AA)

    def arrow_to_the_right(self, line: Sequence[Point], colour: Sequence[int]) -> None:
        """Draw an arrow that points to the right from the middle of a line's first segment."""
        (x1, y1), (x2, y2) = map(self._to_pixels, line[:2])
        middle = (x1 + x2) // 2, (y1 + y2) // 2
        length = 25 * self._width / max(1.0, float(np.hypot(x2 - x1, y2 - y1)))
        end = round(middle[0] - (y2 - y1) * length), round(middle[1] + (x2 - x1) * length)
        cv2.arrowedLine(self._picture, middle, end, colour, self._width, cv2.LINE_AA, tipLength=0.4)

    def write(self, text: str, point: Point, colour: Sequence[int]) -> None:
        """Write white text on a coloured background above a point, or below it at the upper edge."""
        x, y = self._to_pixels(point)
        scale, edge = 0.5 * self._width, 2 * self._width
        (wide, high), low = cv2.getTextSize(text, FONT, scale, self._width)
        high += low + 2 * edge
        x = max(0, min(x, self._picture.shape[1] - wide - 2 * edge))
        top = y - high if y >= high else y
        corner = x + wide + 2 * edge, top + high
        cv2.rectangle(self._picture, (x, top), corner, colour, cv2.FILLED)
        start = x + edge, top + high - edge - low
        cv2.putText(self._picture, text, start, FONT, scale, WHITE, self._width, cv2.LINE_AA)

    def _to_pixels(self, point: Point) -> tuple[int, int]:
        height, width = self._picture.shape[:2]
        return round(point[0] * (width - 1)), round(point[1] * (height - 1))

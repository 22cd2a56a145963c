"""Feeds a device's own model with the best picture of each object that one of its cameras detects. Needs OpenCV.

The model runs on an object when it is new, when there is a better picture, and at least every REPEAT_NS. Rules read
only the newest result, which lists all objects in sight. So when an object leaves, the model also runs on a remaining
one, to publish the shorter list. When the last one leaves, an empty result is published. That too is repeated after
REPEAT_NS, since a message may be lost, and a restarted device has none.

Each run takes its picture from the present frame: an object may change where it stands, or another may take its place
and inherit its id. Only while an object is hidden, its last picture stands in.
"""

from __future__ import annotations

import time
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple

from flockmq.features.cameras.best_images import BestImages
from flockmq.features.cameras.capture.scaling import region_at_size
from flockmq.features.cameras.detection.detections import match_names
from flockmq.features.cameras.detection.model import describe_unknown_class
from flockmq.features.cameras.sensor import CameraSensor
from flockmq_agent.contract.errors import SensorError
from flockmq_agent.contract.messages import DetectedObject
from flockmq_agent.contract.text.names import UNNAMED
from flockmq_agent.engine.tensors.picture_tensor import Original
from flockmq_agent.sensors.publisher import prefixed

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence

    from flockmq.features.cameras.frames import Frame, Picture
    from flockmq.features.cameras.options import Options
    from flockmq.features.cameras.tracking.tracker import Track
    from flockmq_agent.core.config.tables.inputs import ObjectsInput
    from flockmq_agent.core.interfaces.images import BestImage
    from flockmq_agent.inference.local.built_in_inputs import BuiltInInputs
    from flockmq_agent.inference.local.pipeline import OwnModel

SIDE_MAX: Final = 640
"""Maximum pixels on a side of the picture that is kept of each object in sight. Classifiers take up to 600."""
REPEAT_NS: Final = 10_000_000_000
"""The longest time without a result, and without a new picture of a visible object: a third of the time after which a
rule without a value is reported."""


class _Shot(NamedTuple):
    """The picture of an object that the model got last."""

    image: BestImage
    captured_ns: int


class ObjectPictures:
    """Watches the camera that an `objects` input names.

    Args:
        config: The input's table.
        sensors: The device's sensors by name.
        model: The device's own model.
        inputs: Its inputs.
        size: Returns the height and the width that the running version takes; None if none runs.
        submit: Passes a picture to the model, with its time and its original.

    Raises:
        SensorError: There is no such camera, or its own detector lacks one of the kinds.
    """

    def __init__(
        self,
        config: ObjectsInput,
        sensors: Mapping[str, object],
        model: OwnModel,
        inputs: BuiltInInputs,
        size: Callable[[], tuple[int, int] | None],
        submit: Callable[[Picture, int, Original], None],
    ) -> None:
        assert inputs.picture is not None
        self._config, self._model, self._size, self._give = config, model, size, submit
        self._source = inputs.picture
        self.camera_name, self._camera = _camera_named(config.objects, sensors)
        self._camera.watcher = self._see
        self._best = BestImages(SIDE_MAX)
        self._in_sight: dict[str, _Shot] = {}
        """By the object's id."""
        self._version: object = None
        """The manifest under which the model got these objects."""
        self._reported_ns = 0
        """The time of the last frame that gave a result or found a new version."""
        if self._camera.model.names and (missing := self.describe_missing_kind()):
            raise SensorError(missing)

    def describe_missing_kind(self) -> str:
        """Say which of the kinds the camera never reports, and what to do; empty if there is none."""
        detector = self._camera.model
        matched, unknown = match_names(self._config.kinds, detector.names)
        if unknown:
            return f"in the camera's detector, {describe_unknown_class(unknown[0], detector.names)}"
        for typed, kind in matched.items():
            if detector.kinds and kind not in detector.kinds:
                return f'the camera does not report "{typed}"; add it to kinds in [sensor]'
        return ""

    def _see(self, frame: Frame, tracks: Sequence[Track], options: Options) -> None:
        """Pass the pictures that are due in a frame to the model."""
        self._source.examined_ns = frame.captured_ns
        if tracks and self._config.kinds:
            kinds = match_names(self._config.kinds, self._camera.model.names)[0].values()
            tracks = [track for track in tracks if track.kind in kinds]
        now_ns, before = frame.captured_ns, self._in_sight
        self._in_sight = {track.id: before[track.id] for track in tracks if track.id in before}
        has_left = len(self._in_sight) < len(before)
        is_new_version = self._model.follower.active is not self._version
        if is_new_version:
            self._version, self._reported_ns = self._model.follower.active, now_ns
        repeats = now_ns - self._reported_ns >= REPEAT_NS
        pictured = [track for track in tracks if track.id in self._in_sight]
        again = pictured if is_new_version else self._outdated(pictured, now_ns)
        if pictured and not again and (has_left or repeats):
            again = [max(pictured, key=lambda track: track.seen_ns)]
        for track in again:
            self._best.renew(frame, track, options.masks)
        self._best.see(frame, tracks, options.masks)
        new = {track.id: _Shot(track, now_ns) for track in self._best.take()[0]}
        self._in_sight |= new
        due = dict.fromkeys([*(track.id for track in again), *new])
        if due or has_left or repeats:
            self._reported_ns = now_ns
        for object_id in due:
            self._submit(self._in_sight[object_id].image)
        in_sight = frozenset(prefixed(self.camera_name, track_id) for track_id in self._in_sight)
        self._model.note_objects(in_sight, repeats=repeats)

    def _outdated(self, tracks: Sequence[Track], now_ns: int) -> list[Track]:
        """Return the objects that are visible now, and whose pictures are too old."""
        return [
            track
            for track in tracks
            if track.seen_ns == now_ns
            and now_ns - self._in_sight[track.id].captured_ns >= REPEAT_NS
        ]

    def _submit(self, image: BestImage) -> None:
        self._model.readings.note_readings(0)
        if (size := self._size()) is None:
            return
        at_size = partial(region_at_size, image.picture[..., ::-1], crop=self._config.crop)
        self._source.object = DetectedObject(
            self.camera_name or UNNAMED, prefixed(self.camera_name, image.id), image.kind
        )
        self._give(at_size(size), time.monotonic_ns(), Original(at_size, image.picture.nbytes))


def _camera_named(camera_name: str, sensors: Mapping[str, object]) -> tuple[str, CameraSensor]:
    """Return a camera with its name in `sensors`. Raises SensorError."""
    cameras = {name: sensor for name, sensor in sensors.items() if isinstance(sensor, CameraSensor)}
    for name, camera in cameras.items():
        if camera_name == (name or UNNAMED):
            return name, camera
    names = " or ".join(f'"{name or UNNAMED}"' for name in cameras)
    remedy = f"write objects = {names}" if names else "add one with a detector as [sensor]"
    raise SensorError(f'this device has no camera "{camera_name}"; {remedy}')

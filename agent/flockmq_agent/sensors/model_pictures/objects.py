"""Feeds a device's own model with the best picture of each object that one of its cameras detects. Needs OpenCV.

Rules read only the newest result, which lists all objects in sight. So when an object leaves, the model runs again on a
remaining one, to publish the shorter list. When the last one leaves, an empty result is published. The result is also
repeated after REPEAT_NS without a change, since a message may be lost, and a restarted device has none.
"""

from __future__ import annotations

import time
from functools import partial
from typing import TYPE_CHECKING, Final

from flockmq_agent.contract.errors import SensorError
from flockmq_agent.contract.messages import DetectedObject
from flockmq_agent.contract.text.names import UNNAMED
from flockmq_agent.sensors.camera.best_images import BestImages
from flockmq_agent.sensors.camera.detection.detections import match_names
from flockmq_agent.sensors.camera.detection.model import describe_unknown_class
from flockmq_agent.sensors.camera.sensor import CameraSensor
from flockmq_agent.sensors.model_pictures.decoding import region_at_size
from flockmq_agent.sensors.publisher import prefixed

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence

    from flockmq_agent.core.config.tables.inputs import ObjectsInput
    from flockmq_agent.core.interfaces.images import BestImage
    from flockmq_agent.inference.local.built_in_inputs import BuiltInInputs
    from flockmq_agent.inference.local.pipeline import OwnModel
    from flockmq_agent.sensors.camera.capture.reader import Frame
    from flockmq_agent.sensors.camera.options import Options
    from flockmq_agent.sensors.camera.tracking.tracker import Track

__all__ = ["ObjectPictures"]

SIDE_MAX: Final = 640
"""Maximum pixels on a side of the picture that is kept of each object in sight. Classifiers take up to 600."""
REPEAT_NS: Final = 10_000_000_000
"""The longest time without a result: a third of the time after which a rule without a value is reported."""


class ObjectPictures:
    """Watches the camera that an `objects` input names.

    Args:
        config: The input's table.
        sensors: The device's sensors by name.
        model: The device's own model.
        inputs: Its inputs.
        size: Returns the height and the width that the running version takes; None if none runs.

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
    ) -> None:
        assert inputs.picture is not None
        self._config, self._model, self._inputs, self._size = config, model, inputs, size
        self._source = inputs.picture
        self._name, self._camera = _camera_named(config.objects, sensors)
        self._camera.watcher = self._see
        self._best = BestImages(SIDE_MAX)
        self._in_sight: dict[str, BestImage] = {}
        """By id. The object that the model got last is at the end."""
        self._version: object = None
        """The manifest under which the model got these objects."""
        self._told_ns = 0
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
        """Pass the new and the improved pictures in a frame to the model."""
        if tracks and self._config.kinds:
            kinds = match_names(self._config.kinds, self._camera.model.names)[0].values()
            tracks = [track for track in tracks if track.kind in kinds]
        self._best.see(frame, tracks, options.masks)
        improved, ids = self._best.take()
        has_left = not self._in_sight.keys() <= ids
        self._in_sight = {key: each for key, each in self._in_sight.items() if key in ids}
        due = {each.id: each for each in improved}
        if self._model.follower.active is not self._version:
            self._version, due = self._model.follower.active, self._in_sight | due
            self._told_ns = frame.captured_ns
        repeats = frame.captured_ns - self._told_ns >= REPEAT_NS
        if not due and (has_left or repeats):
            due = dict([*self._in_sight.items()][-1:])
        if due or has_left or repeats:
            self._told_ns = frame.captured_ns
        for image in due.values():
            self._in_sight.pop(image.id, None)
            self._in_sight[image.id] = image
            self._submit(image)
        in_sight = frozenset(prefixed(self._name, each) for each in self._in_sight)
        self._model.note_objects(in_sight, repeats=repeats)

    def _submit(self, image: BestImage) -> None:
        self._model.note_readings(0)
        if (size := self._size()) is None:
            return
        at_size = partial(region_at_size, image.picture[..., ::-1], crop=self._config.crop)
        self._source.object = DetectedObject(
            self._name or UNNAMED, prefixed(self._name, image.id), image.kind
        )
        self._inputs.take_picture(
            at_size(size), time.monotonic_ns(), None if self._model.has_backlog else at_size
        )


def _camera_named(wanted: str, sensors: Mapping[str, object]) -> tuple[str, CameraSensor]:
    """Return a camera with its name in `sensors`. Raises SensorError."""
    cameras = {name: each for name, each in sensors.items() if isinstance(each, CameraSensor)}
    for name, camera in cameras.items():
        if wanted == (name or UNNAMED):
            return name, camera
    names = " or ".join(f'"{name or UNNAMED}"' for name in cameras)
    remedy = f"write objects = {names}" if names else "add one with a detector as [sensor]"
    raise SensorError(f'this device has no camera "{wanted}"; {remedy}')

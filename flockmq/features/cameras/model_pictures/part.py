"""Feeds a device's own model with the frames of a camera, the pictures on a topic, or detected objects (`objects.py`).

Threads decode the pictures, and resize them for the running version. Without one, the camera stays closed unless it is
recorded (`recording.py`). The motion gate sees a picture after it is cropped, so what moves outside the region does not
run the model.

A model that moves a robot gives no result while its pictures are blind (`sight/blindness.py`). For other models, a
blind camera is only a note in the status, and pictures on a topic may be as rare as they like.
"""

# ruff: noqa: D102 - `Part` documents the overridden methods

from __future__ import annotations

import asyncio
import re
import time
from collections import deque
from functools import partial
from typing import TYPE_CHECKING, Final

from flockmq.features.cameras.capture.advice import advice_for
from flockmq.features.cameras.capture.libraries import opener_for
from flockmq.features.cameras.capture.opening import camera_opener, checked_source
from flockmq.features.cameras.capture.reader import Capture
from flockmq.features.cameras.capture.source import SourceKind, source_of
from flockmq.features.cameras.frames import Frame
from flockmq.features.cameras.images.limits import SIDE_MAX
from flockmq.features.cameras.model_pictures.recording import PictureRecording
from flockmq.features.cameras.model_pictures.region import MaskedRegion
from flockmq.features.cameras.model_pictures.timeout import arrivals_for, with_timeout
from flockmq.features.cameras.motion_gate import MotionGate
from flockmq.features.cameras.options import check_masks
from flockmq.features.cameras.sight.blindness import Blindness
from flockmq.features.cameras.sight.faults import FROZEN, SILENT
from flockmq_agent.contract.errors import ConfigError, SensorError
from flockmq_agent.contract.payloads.problem import NOTE
from flockmq_agent.contract.recording import CameraState
from flockmq_agent.contract.text.names import UNNAMED
from flockmq_agent.core.config.own_sensors import sensors_of_model
from flockmq_agent.core.config.tables.inputs import (
    CameraInput,
    ObjectsInput,
    PicturesInput,
)
from flockmq_agent.core.parts.base import Part
from flockmq_agent.core.parts.events import SightEvent
from flockmq_agent.core.problems.finding import ProblemFinding
from flockmq_agent.engine.tensors.picture_tensor import Original
from flockmq_agent.inference.local.built_in_inputs import BuiltInInputs
from flockmq_agent.inference.local.reading_queue import QUEUE_BYTES_MAX
from flockmq_agent.inference.part import InferencePart
from flockmq_agent.sensors.client_messages import filter_problem
from flockmq_broker.api.topics import topic_names

if TYPE_CHECKING:
    from collections.abc import Iterator

    from flockmq.features.cameras.frames import Picture
    from flockmq.features.cameras.model_pictures.objects import ObjectPictures
    from flockmq_agent.core.parts.base import Listeners, PartTasks
    from flockmq_agent.core.parts.context import PartContext
    from flockmq_broker.api.topics import Delivered

CHECK_S: Final = 0.2
"""Interval at which a camera checks the size that the running version takes: one frame at the default rate."""
BACKLOG_S: Final = 0.01
"""Interval at which a waiting file checks the model's queue, which has work for longer than that."""
BLIND_S: Final = 3.0
"""How long pictures must be blind to be a problem. A camera that opens takes less. An estimate."""
SEE_CAMERA: Final = "see that camera's problem; results resume automatically"
DETECTOR_WITHIN_S: Final = 10.0
"""Time after start-up by which a camera knows the classes of a detector that other devices share. An estimate."""


class ModelPicturesPart(Part):
    """The source of a model's picture. Raises ConfigError if it cannot be used."""

    def __init__(self, context: PartContext) -> None:
        self._model = context.parts.require(InferencePart).own_model
        inputs = self._model.inputs
        assert isinstance(inputs, BuiltInInputs)
        assert inputs.picture is not None
        self._inputs, self._setting = inputs, inputs.picture.setting
        self._config = with_timeout(inputs.picture, sensors_of_model(context.config))
        self._frame_keys = inputs.picture.frame_keys
        self._gate = MotionGate(inputs.picture.rest_ms * 1_000_000)
        is_own = not isinstance(self._config, PicturesInput)
        self._recording = PictureRecording(context.node, self._camera_state) if is_own else None
        """Pictures on a topic are in a recording anyway."""
        self._is_required = context.config.model_moves_robot
        self._blind_cameras = context.local_device.blind_cameras
        self._blindness = Blindness(self._tell_model, arrivals=arrivals_for(self._config))
        self._objects: ObjectPictures | None = None
        self._capture: Capture | None = None
        self._region: MaskedRegion | None = None
        self._superseded = 0
        """The frames that the capture had replaced by newer ones when it passed on the last."""
        self._has_frames = False
        """Whether the capture has passed on a frame since it was opened."""
        self._frozen_ms = 0
        """How long the camera had been repeating its frame when it was last found frozen."""
        self._files: deque[tuple[Delivered, int]] = deque()
        """The messages that wait to be decoded, each with its time of arrival."""
        self._bytes = 0
        self._arrived = asyncio.Event()
        ask = context.config.ask
        self._keeps_originals = bool(ask and (ask.teacher or ask.experts))
        """Whether the device asks other models, which take other sizes."""
        try:
            if isinstance(self._config, CameraInput):
                self._prepare_camera(self._config, context.config.device)
            elif isinstance(self._config, PicturesInput):
                self._subscribe(context, self._config)
            else:
                self._objects = self._watch_objects(context, self._config)
        except SensorError as error:
            reason = str(error).replace("source in [sensor]", "camera")
            reason = re.sub(r"^(\S+) in \[sensor\]", r"\1", reason)  # the key is this input's own
            raise ConfigError(f"[model]: {self._setting}: {reason}") from None
        assert context.config.model is not None
        if not isinstance(self._config, ObjectsInput):
            self._configure_blindness = partial(
                self._blindness.configure,
                deadline_ms=context.config.model.deadline_ms,
                frozen_ms=self._config.frozen_ms,
            )
            self._configure_blindness()
        self._tell_model()

    def listens(self) -> Listeners:
        return {SightEvent: lambda _: self._tell_model()} if self._objects else {}

    def runs(self) -> PartTasks:
        jpeg = {"JPEG frames for recorders": self._recording.encode} if self._recording else {}
        if self._objects:
            return jpeg
        sight = {"sight of the model": self._blindness.run}
        if isinstance(self._config, CameraInput):
            return {"camera of the model": partial(self._watch, self._config), **sight, **jpeg}
        return {"pictures of the model": self._decode, **(sight if self._is_required else {})}

    def problems(self) -> Iterator[ProblemFinding]:
        fault, camera = self._blindness.fault, f"the camera of {self._setting}"
        if self._capture is not None and (capture := self._capture.statistics()).state == "away":
            what, why = f"{camera} is {SILENT.state}", capture.last_problem
            do = advice_for(self._source, "camera") or SILENT.do
            yield ProblemFinding("sensor", what, why, do, about=self._setting)
        elif self._is_required and self._size_for_version() and (what := self._describe_blind()):
            why, do = (fault.why, fault.do) if fault and not self._objects else ("", SEE_CAMERA)
            yield ProblemFinding(
                "sensor", f"{what}, so the model gives no results", why, do, about=self._setting, after_s=BLIND_S
            )  # fmt: skip
        elif self._capture is not None and fault is not None and fault is not SILENT:
            yield ProblemFinding(
                "sensor", f"{camera} is {fault.state}", fault.why, fault.do, NOTE, about=self._setting, after_s=BLIND_S
            )  # fmt: skip
        if self._objects is not None and (missing := self._objects.describe_missing_kind()):
            yield ProblemFinding(
                "model", f"{self._setting} specifies a class that is never detected", missing,
                "correct device.toml", about=self._setting, after_s=DETECTOR_WITHIN_S,
            )  # fmt: skip

    def _describe_blind(self) -> str:
        """Say why the model's pictures are of no use; empty if they are good."""
        if self._objects is not None:
            state = self._blind_cameras.get(self._objects.camera_name or UNNAMED, "")
        else:
            state = self._blindness.fault.state if self._blindness.fault else ""
        topic = f" on {self._config.pictures}" if isinstance(self._config, PicturesInput) else ""
        return state and f"the camera of {self._setting}{topic} is {state}"

    def _camera_state(self) -> CameraState:
        """Return what a recorder should know. A camera that is still opening has no problem yet."""
        capture = self._capture and self._capture.statistics()
        problem = self._describe_blind() if self._has_frames or self._objects else ""
        if capture and capture.state == "away":
            problem = f"the camera of {self._setting} is {SILENT.state} ({capture.last_problem})"
        size, config = self._size_for_version(), self._config
        return CameraState(
            problem,
            unnoticed_ms=self._frozen_ms if self._blindness.fault is FROZEN else 0,
            version_size=size and (size[1], size[0]),
            interval_ms=round(1000 / config.frames_per_s) if isinstance(config, CameraInput) else 0,
            is_regular=self._objects is None,
            keys=self._frame_keys,
        )

    def _tell_model(self) -> None:
        if self._is_required:
            self._model.requirements.note_blind_picture(self._describe_blind())

    def _size(self) -> tuple[int, int] | None:
        """Return the height and the width that the running version takes, or else a recorder; None if neither does."""
        return self._size_for_version() or (self._recording.size if self._recording else None)

    def _size_for_version(self) -> tuple[int, int] | None:
        info = self._model.versions.in_use
        layout = None if info is None else self._inputs.picture_layout(info)
        return None if layout is None else (layout.height, layout.width)

    def _prepare_camera(self, camera: CameraInput, device: str) -> None:
        """Check a camera's keys, and import its library. Raises SensorError."""
        check_masks(camera)
        self._source = source_of(checked_source(camera.camera, camera.film, camera, device))
        self._open = camera_opener(
            opener_for(self._source.kind),
            self._source,
            camera,
            crop=camera.crop,
            whole_side=SIDE_MAX if self._keeps_originals else 0,
        )

    async def _watch(self, camera: CameraInput) -> None:
        """Capture frames, and open the camera anew for a version that takes another size."""
        while True:
            if (size := self._size()) is not None:
                opener = partial(self._open, size[1], size[0])
                self._superseded = 0
                self._capture = Capture(
                    self._source.shown,
                    opener,
                    camera.frames_per_s,
                    partial(self._on_frame, camera),
                    arrivals=self._blindness.arrivals,
                )
                self._capture.start()
            try:
                while self._size() == size:  # noqa: ASYNC110 - no event announces every switch
                    await asyncio.sleep(CHECK_S)
            finally:
                capture, self._capture, self._has_frames = self._capture, None, False
                if capture is not None:
                    await capture.close()

    def _on_frame(self, camera: CameraInput, frame: Frame) -> None:
        before = self._superseded
        if self._capture is not None:
            self._superseded = self._capture.statistics().superseded
        self._model.readings.note_readings(self._superseded - before)
        if self._region is None or self._region.aspect != frame.aspect:
            self._region = MaskedRegion(camera, frame.aspect)
            self._configure_blindness(masks=self._region.polygons)
        frame = frame._replace(picture=self._region.masks.apply(frame.picture))
        original = None
        if frame.whole is not None:
            original = Original(partial(self._region.cut_from, frame.whole), frame.whole.nbytes)
        self._judge(frame)
        exposed_ns = frame.captured_ns - frame.lag_ns - camera.delay_ms * 1_000_000
        self._take(frame.picture, exposed_ns, original)

    def _judge(self, frame: Frame) -> None:
        was_frozen, self._has_frames = self._blindness.fault is FROZEN, True
        pause_ms = self._blindness.see(frame).pause_ms
        if not was_frozen:
            self._frozen_ms = round(pause_ms)
        self._blindness.confirm()

    def _take(self, picture: Picture, captured_ns: int, original: Original | None) -> None:
        """Pass a picture to the model, or say that it shows nothing new."""
        is_new = self._is_only_recorded() or self._gate.is_new(picture, captured_ns)
        self._submit(picture if is_new else None, captured_ns, original)

    def _submit(self, picture: Picture | None, captured_ns: int, original: Original | None) -> None:
        recording, source = self._recording, self._inputs.picture
        assert source is not None
        if not self._is_only_recorded():
            original = original if self._keeps_originals else None
            self._inputs.take_picture(picture, captured_ns, original)
            picture = source.picture
        if recording is not None:
            is_blind = self._is_required and self._describe_blind()
            recording.publish(None if is_blind else picture, captured_ns)

    def _is_only_recorded(self) -> bool:
        """Return whether pictures are taken for a recorder, and for no version."""
        return bool(self._recording and self._recording.size and not self._size_for_version())

    def _watch_objects(self, context: PartContext, config: ObjectsInput) -> ObjectPictures:
        """Attach the model to a camera. Raises SensorError."""
        if context.config.ask is not None and context.config.ask.decide_at is not None:
            raise SensorError(
                "a model that classifies a camera's objects must finish on this device; remove decide_at in [ask]"
            )
        opener_for(SourceKind.FILE)  # OpenCV also cuts the objects out
        from flockmq.features.cameras.model_pictures.objects import ObjectPictures  # noqa: PLC0415 - it needs OpenCV

        return ObjectPictures(
            config, context.sensors, self._model, self._inputs, self._size, self._submit
        )

    def _subscribe(self, context: PartContext, topic: PicturesInput) -> None:
        """Subscribe to the pictures. Raises SensorError."""
        if problem := filter_problem(topic.pictures):
            raise SensorError(problem)
        opener_for(SourceKind.FILE)  # OpenCV also decodes the pictures
        self._matches = topic_names.topic_matcher(topic.pictures)
        context.node.subscribe(self._on_delivered, waits_for_disk=False, takes_samples=True)

    def _on_delivered(self, batch: list[Delivered]) -> None:
        for message in batch:
            if self._matches(message.topic) and message.payload and not message.rebuild:
                self._files.append((message, time.monotonic_ns()))
                self._bytes += len(message.payload)
                waiting = len(self._files)
                while (
                    len(self._files) > (self._model.readings.queue_length or 1)
                    or self._bytes > QUEUE_BYTES_MAX
                ):
                    self._take_file()
                self._model.readings.note_readings(waiting - len(self._files))
                self._arrived.set()

    def _take_file(self) -> tuple[Delivered, int]:
        message, arrived_ns = self._files.popleft()
        self._bytes -= len(message.payload)
        return message, arrived_ns

    async def _decode(self) -> None:
        from flockmq.features.cameras.model_pictures.decoding import decode_picture  # noqa: PLC0415 - a Pi's camera needs no OpenCV

        while True:
            while not self._files:
                self._arrived.clear()
                await self._arrived.wait()
            # A file takes less room here than beside its tensor in the model's queue.
            while self._model.readings.has_backlog:  # noqa: ASYNC110 - no event announces a shorter queue
                await asyncio.sleep(BACKLOG_S)
            (message, arrived_ns), size = self._take_file(), self._size()
            if size is None:
                continue
            at_size = partial(decode_picture, message.payload, crop=self._config.crop)
            try:
                picture = await asyncio.to_thread(at_size, size)
            except ValueError as error:
                self._model.readings.refuse(
                    f"{self._setting}: the message on {message.topic} {error}"
                )
            else:
                if self._is_required:
                    self._blindness.arrivals.note(arrived_ns)
                    self._judge(Frame(picture, arrived_ns))
                self._take(picture, arrived_ns, Original(at_size, len(message.payload)))

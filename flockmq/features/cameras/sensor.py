"""The camera sensor: runs a detection model on frames, and reports the detections as obstacles and counts.

Frames (`capture/reader.py`) go through the model in its own worker process: always the newest frame, and none older
than `deadline_ms` (`inference/loop.py`). The model's outputs become detections (`detection/model.py`), and detections
become observations (`scene.py`).

A frame in which nothing has moved (`motion_gate.py`) skips the model, and repeats the last detections. So whoever
stands still stays counted, and readings keep their rate. The model does not rest while an object is unconfirmed or
missed, since one wrong result would otherwise be repeated until it counts.

A camera whose frames do not show its ground claims none (`sight/check.py`). A blind one also stops the models
and commands that require it (`sight/blindness.py`).

While the camera or the runtime is unavailable, the sensor waits and yields nothing, so other devices forget its
obstacles after `ttl_ms`. Frames alone do not prove health: the state is also `away` if the model produces no results.
"""

from __future__ import annotations

import asyncio
import time
from collections import Counter
from contextlib import asynccontextmanager
from functools import partial
from typing import TYPE_CHECKING, Any, Final
from weakref import WeakSet

from msgspec.structs import replace

from flockmq.features.cameras.capture.advice import advice_for
from flockmq.features.cameras.capture.arrivals import STOPPED_INTERVALS, Arrivals
from flockmq.features.cameras.capture.libraries import opener_for
from flockmq.features.cameras.capture.opening import camera_opener, checked_source
from flockmq.features.cameras.capture.reader import Capture
from flockmq.features.cameras.capture.source import SourceKind, source_of
from flockmq.features.cameras.detection.detector import Detector
from flockmq.features.cameras.detection.letterbox import Masks, refitted
from flockmq.features.cameras.detection.slowdown import Slowdown
from flockmq.features.cameras.frame_rate import FrameRate
from flockmq.features.cameras.images.limits import WHOLE_SIDE_MAX
from flockmq.features.cameras.motion_gate import MotionGate
from flockmq.features.cameras.options import Options, read_camera_options
from flockmq.features.cameras.scene import OBJECTS_NAME, FrameBoxes, Scene
from flockmq.features.cameras.setting import overridden
from flockmq.features.cameras.sight.blindness import Blindness
from flockmq.features.cameras.sight.check import SightCheck
from flockmq.features.cameras.sight.faults import NO_DETECTOR, SILENT, TOO_SLOW
from flockmq.features.cameras.sight.repeats import allowed_pause_ms
from flockmq.features.cameras.sight.view_file import ViewFile
from flockmq.features.cameras.tracking.lens import Lens
from flockmq.features.cameras.tracking.tracker import WEAK_FRACTION
from flockmq_agent.contract.errors import SensorError
from flockmq_agent.contract.limits import FROZEN_MS
from flockmq_agent.contract.payloads.problem import BAD, NOTE
from flockmq_agent.core.interfaces.sensor import IMPAIRED, UNNAMED, Observation, SensorReport
from flockmq_agent.core.problems.finding import ProblemFinding
from flockmq_agent.engine.input_age import InputAge
from flockmq_agent.engine.limits import LoopLimits
from flockmq_agent.inference.loop import Decision, InferenceLoop
from flockmq_broker.api.runtime import cancel_and_wait, start_task

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable, Collection, Iterator, Mapping, Sequence
    from pathlib import Path

    from flockmq.features.cameras.best_images import CameraImages
    from flockmq.features.cameras.capture.libraries import Open
    from flockmq.features.cameras.detection.detections import Detection
    from flockmq.features.cameras.detection.model import DetectionModel, ModelSettings
    from flockmq.features.cameras.detection.model_source import ModelSource
    from flockmq.features.cameras.frames import Frame
    from flockmq.features.cameras.tracking.tracker import Track
    from flockmq.features.offloading.fleet_models import SharedModels
    from flockmq_agent.contract.payloads.resources import ModelUse
    from flockmq_agent.core.interfaces.backend import InputArray


__all__ = ["CameraSensor", "Options", "make"]

BLIND_S: Final = 30.0
"""Time without a model result after which the camera counts as `away`. A model that starts or changes needs some
seconds. An estimate."""
SILENT_S: Final = 3.0
"""Time without a frame after which a silent camera counts as `away`, although its source is still open. Wi-Fi often
stalls for a second or two. An estimate."""
NO_DETECTOR_S: Final = 3.0
"""How long a camera may wait for its model before that is a problem. A stored version starts sooner. An estimate."""


def make(device: str, options: Mapping[str, Any]) -> CameraSensor:
    """Create the camera of a device.

    Raises:
        SensorError: An option is invalid, OpenCV or picamera2 is not installed, or a file does not exist.
    """
    chosen = read_camera_options(options)
    chosen = replace(chosen, source=checked_source(chosen.source, chosen.film, chosen, device))
    kind = source_of(chosen.source).kind
    if chosen.pictures != "off":
        opener_for(SourceKind.FILE)  # OpenCV also encodes the images
    return CameraSensor(chosen, opener_for(kind))


class CameraSensor:
    """One camera and its model.

    Args:
        options: The keys of `[sensor]`.
        open_source: Opens a source, given the width and height of the frames to deliver.

    Raises:
        SensorError: A file does not exist.
    """

    def __init__(self, options: Options, open_source: Open) -> None:
        self.ttl_ms = options.ttl_ms
        self._file_options = options
        self._options = options
        """The options in force, which a setting may have changed."""
        self._open_source = open_source
        self._source = source_of(options.source)
        self._detector = Detector(options)
        self._scene = Scene(options)
        self._masks = Masks(options.masks)
        self.pictures: CameraImages | None = None
        if options.pictures != "off":
            from flockmq.features.cameras.best_images import CameraImages  # noqa: PLC0415 - OpenCV takes 40 MB

            self.pictures = CameraImages(options)
        self.watcher: Callable[[Frame, Sequence[Track], Options], None] | None = None
        """Gets each whole frame with the objects in sight. Set it before the camera starts."""
        self._gate = MotionGate(options.rest_ns)
        self._sight = SightCheck(options, {})
        self._report_blindness: Callable[[str], None] = lambda _: None
        self._blindness = Blindness(
            self._tell_blindness, NO_DETECTOR, Arrivals(options.frames_per_s)
        )
        self._configure_blindness(options)
        self._view_file: ViewFile | None = None
        self._exposed_ns = 0
        """When the last observed frame was exposed."""
        self._taken_ns = 0
        self._is_stalled = False
        """Whether the next frame is overdue. A late result of the model then restores no coverage."""
        self._stall: asyncio.TimerHandle | None = None
        self._rate = FrameRate(options.frames_per_s)
        self._slowdown = Slowdown()
        self._loop = self._new_loop()
        self._latency_ms: float | None = None
        """The time from the last examined frame to its result."""
        self._capture: Capture | None = None
        self._detections: list[Detection] = []
        """The model's last result."""
        self._awaited: Frame | None = None
        """The newest frame that went to the model, until its result is there."""
        self._still = 0
        """The number of frames that skipped the model."""
        self._newest: list[Observation] = []
        """The observations from the newest frame."""
        self._crossings: Counter[tuple[str, int]] = Counter()
        """The number of crossings by (line, direction), accumulated over all frames since the last yielded observation.
        """
        self._decided_s = time.monotonic()
        """When the model last produced a result."""
        self._decided_or_ended = asyncio.Event()
        _CAMERAS.add(self)

    def _new_loop(self) -> InferenceLoop[Frame]:
        return InferenceLoop(
            self._detector,
            self._fill,
            self._decided,
            on_failure=self._failed,
            limits=LoopLimits(deadline_ms=self._options.deadline_ms),
        )

    async def observations(self) -> AsyncIterator[Observation]:
        """Yield an observation for each processed frame, without end."""
        async with self._running() as deciding:
            while True:
                await self._decided_or_ended.wait()
                self._decided_or_ended.clear()
                if deciding.done():
                    deciding.result()
                observations, self._newest = self._newest, []
                if self._is_stalled:
                    observations.append(self._sight.stall(time.monotonic_ns()))
                for observation in observations:
                    counts, self._crossings = self._crossings, Counter()
                    yield observation._replace(
                        counts=tuple((line, way * number) for (line, way), number in counts.items())
                    )

    @property
    def model(self) -> DetectionModel:
        """The detection model in use."""
        return self._detector.model

    @property
    def model_settings(self) -> ModelSettings:
        """The options that concern the detection model."""
        return self._detector.settings

    @property
    def options(self) -> Options:
        """The options in force."""
        return self._options

    @property
    def published_detector(self) -> str | None:
        """The name of the published model that this camera needs, unless it has a file."""
        return None if self._options.model else self._options.detector

    def use_published(self, source: ModelSource) -> None:
        """Run the published model on this device, instead of offloading it. Call this before `observations`."""
        self._detector.use_published(source)
        self._scene.always_counts = True

    def describe_detector(self) -> ModelUse:
        """See `HasDetector.describe_detector`."""
        return replace(self._detector.source.describe_use(), ms=self._latency_ms)

    async def check_model(self) -> None:
        """See `ChecksModel.check_model`."""
        await self._detector.check()

    def take_name(self, name: str) -> None:
        """See `KnowsName.take_name`."""
        self._scene.name = name

    def install(self, state: Path, *, moves: bool, targets: Collection[str] = ()) -> None:
        """See `Commissioned.install`."""
        if self._options.height_m and not (moves or self._options.floor):
            raise SensorError(
                "height_m in [sensor] places a camera on a device that moves; specify the reading with its position as "
                "pose in [floor], or give a fixed camera floor points"
            )
        if self._detector.file is not None:
            self._detector.file.runner.install(state)
        self._scene.targets = targets if moves else ()
        self._view_file = None if moves else ViewFile(state / f"view-{self._scene.name or UNNAMED}")
        self._sight = SightCheck(self._options, self._view_file.views if self._view_file else None)

    def override_options(self, values: Mapping[str, Any]) -> None:
        """See `Commissioned.override_options`."""
        options = self._options = overridden(self._file_options, values)
        self._scene.configure(options)
        self._sight.configure(options)
        self._configure_blindness(options)
        self._masks = Masks(options.masks)
        self._gate = MotionGate(options.rest_ns)
        if self.pictures is not None:
            self.pictures.configure(options, tuple(sorted(values)))

    def newest_boxes(self) -> FrameBoxes | None:
        """See `SeesBoxes.newest_boxes`."""
        return self._scene.newest

    def unplaced_kinds(self) -> Collection[str]:
        """See `MayBeUnplaced.unplaced_kinds`."""
        if self._options.is_placed or self._scene.newest is None:
            return ()
        in_sight = [track.kind for track in self._scene.objects]  # a model may lack labels
        return self.model.kinds or self.model.names.values() or in_sight

    def counting_reading(self) -> str:
        """See `CountsObjects.counting_reading`."""
        return self._scene.name or OBJECTS_NAME

    def report_blindness_to(self, report: Callable[[str], None]) -> None:
        """See `MayBeBlind.report_blindness_to`."""
        self._report_blindness = report
        self._tell_blindness()

    def _tell_blindness(self) -> None:
        self._report_blindness(self._blindness.fault.state if self._blindness.fault else "")

    def _configure_blindness(self, options: Options) -> None:
        self._blindness.configure(
            deadline_ms=options.deadline_ms,
            frozen_ms=options.repeat_max_ms,
            masks=options.masks,
            patience_ms=allowed_pause_ms(options.frozen_ms),  # it may send nothing for a still room
        )

    def keep_field(self, reading: str, field: str) -> None:
        """See `DynamicFieldSensor.keep_field`."""
        self._scene.keep_field(reading, field)

    def use(self, models: SharedModels) -> None:
        """Offload the model to other devices, if the options ask for that."""
        if self._detector.remote is not None:
            self._detector.remote.models = models

    def find_problems(self) -> Iterator[ProblemFinding]:
        """See `FindsProblems.find_problems`."""
        yield from self._detector.problems()
        yield from self._missing_results()
        name = self._scene.name or UNNAMED
        too_few_frames = self._rate.problem(name) if self._options.lines else None
        if slow := too_few_frames or self._slowdown.problem(name, self._slowness_level):
            yield slow
        is_delivering = self._capture and self._capture.statistics().state == "delivering"
        if is_delivering and (blind := self._sight_problem(name)):
            yield blind

    @property
    def _slowness_level(self) -> str:
        return BAD if self._options.is_placed else NOTE

    def _sight_problem(self, name: str) -> ProblemFinding | None:
        fault = self._blindness.fault
        if fault is None or fault.state != TOO_SLOW.state:
            return self._sight.problem(name)
        what = f"{name} is {fault.state}, so it counts as failed"
        return ProblemFinding("sensor", what, fault.why, fault.do, self._slowness_level, about=name)

    def _missing_results(self) -> Iterator[ProblemFinding]:
        """Yield a problem if the camera reports nothing, and its detector or its file is the cause."""
        name = self._scene.name or UNNAMED
        if why := self._detector.problem:
            what, do = f"{name} has no detector", self._detector.source.remedy
            yield ProblemFinding("sensor", what, why, do, about=name, after_s=NO_DETECTOR_S)
        elif self._capture and (report := self.report()).state == "away":
            capture_state = self._capture.statistics().state
            if capture_state == "delivering" and not self._is_silent:
                do = "frames are arriving, so check its detector and the devices that run it"
            elif capture_state != "away" or not (do := advice_for(self._source, "source")):
                return
            yield ProblemFinding("sensor", f"{name} is silent", report.last_problem, do, about=name)

    @property
    def _is_silent(self) -> bool:
        pause_s = (time.monotonic_ns() - self._taken_ns) / 1e9
        return self._blindness.fault is SILENT and pause_s >= SILENT_S

    def count_results(self) -> int:
        """See `CountsResults.count_results`."""
        return self._loop.statistics().decided

    def report(self) -> SensorReport:
        """Return the state of camera and model."""
        loop = self._loop.statistics()
        counters = {
            "decided": loop.decided,
            "still": self._still,
            "late": loop.late,
            "failed": loop.failed,
        }
        state, problem = "starting", self._detector.problem or loop.last_failure
        if self._capture is not None:
            capture = self._capture.statistics()
            state = capture.state
            problem = capture.last_problem if state != "delivering" else problem
            counters = {
                "frames": capture.frames,
                "superseded": capture.superseded + loop.superseded,
                **counters,
                "damaged": capture.damaged,
                "lost": capture.lost,
                "hung": capture.hung,
            }
        if state in {"starting", "delivering"} and time.monotonic() - self._decided_s >= BLIND_S:
            state, problem = "away", problem or "its model has produced no result for any frame"
        if state == "delivering" and self._options.is_placed and (fault := self._sight.fault):
            state, problem = IMPAIRED, fault.why
        if state == "delivering" and self._taken_ns and self._is_silent:
            state, problem = "away", SILENT.why
        return SensorReport(
            self._source.shown, state, problem, counters, self._detector.source.runs_on()
        )

    @asynccontextmanager
    async def _running(self) -> AsyncIterator[asyncio.Task[None]]:
        """Run the worker, the inference loop and the capture thread for the duration of the context."""
        deciding: asyncio.Task[None] | None = None
        watching: asyncio.Task[None] | None = None
        storing = start_task(self._view_file.run(), "camera view") if self._view_file else None
        try:
            height, width = await self._detector.start()
            name, shown = self._scene.name, self._source.shown
            self._gate.reset()
            self._capture = Capture(
                f"{name} ({shown})" if name else shown,
                partial(self._opener(), width, height),
                self._options.frames_per_s,
                self._take,
                arrivals=self._blindness.arrivals,
            )
            deciding = asyncio.create_task(self._loop.run())
            deciding.add_done_callback(lambda _: self._decided_or_ended.set())
            self._capture.start()
            watching = start_task(self._blindness.run(), "camera sight")
            yield deciding
        finally:
            for task in filter(None, (storing, watching)):
                task.cancel()
            if self._capture is not None:
                await self._capture.close()
            if self._stall is not None:
                self._stall.cancel()
            await cancel_and_wait(deciding)
            await self._detector.stop()
            if self._view_file is not None:
                await self._view_file.write()

    def _opener(self) -> Open:
        """Return the function that opens the source, given the width and height of the model's input."""
        return camera_opener(
            self._open_source,
            self._source,
            self._options,
            cameras=len(_CAMERAS),
            placing=self._detector.model.placing,
            whole_side=WHOLE_SIDE_MAX if self.pictures or self.watcher else 0,
        )

    def _take(self, frame: Frame) -> None:
        """Pass a new frame to the model, or repeat the last detections if it shows nothing new."""
        frame = self._blindness.see(frame._replace(picture=self._masks.apply(frame.picture)))
        self._expect_next(frame)
        self._rate.note_frame(frame.captured_ns)
        if self._gate.passes(frame, is_needed=not self._scene.is_settled):
            self._awaited = frame
            self._blindness.expect_result(self._rate.longest_ns)
            self._loop.submit_nowait(frame)
            return
        self._still += 1
        if self._awaited is None:  # otherwise the last detections are out of date
            self._observe(frame)

    def _expect_next(self, frame: Frame) -> None:
        """Let the coverage end unless another frame follows in time."""
        gap_ns, self._taken_ns = frame.captured_ns - self._taken_ns, frame.captured_ns
        self._is_stalled = False
        if self._stall is not None:
            self._stall.cancel()
        if self._options.is_placed:
            interval_s = min(gap_ns, self._blindness.arrivals.interval_max_ns) / 1e9
            wait_s = max(
                (self._options.frozen_ms or FROZEN_MS) / 1e3, STOPPED_INTERVALS * interval_s
            )
            self._stall = asyncio.get_running_loop().call_later(wait_s, self._on_stall)

    def _on_stall(self) -> None:
        self._is_stalled = True
        self._decided_or_ended.set()

    def _fill(self, frame: Frame, into: InputArray) -> InputAge:
        self._detector.model.fill(refitted(frame, self._detector.frame_size).picture, into)
        return InputAge(frame.captured_ns, state_age_ns=0)

    def _failed(self, _reason: str) -> None:
        self._gate.reset()
        # A slow detector that works skips the frames which have waited for too long.
        if time.monotonic_ns() - self._taken_ns <= self._options.deadline_ms * 1_000_000:
            self._blindness.expect_result()

    def _decided(self, decision: Decision[Frame]) -> None:
        frame = decision.reading
        self._decided_s = time.monotonic()
        self._latency_ms = round(decision.latency_ns / 1e6, 1)
        took_ns = self._rate.note_result(frame.captured_ns, time.monotonic_ns())
        self._slowdown.note(self._detector.model, took_ns)
        if frame is self._awaited:
            self._awaited = None
        if self._capture is not None:
            self._capture.size = self._detector.frame_size
        self._detections = self._detector.model.read(
            decision.outputs,
            refitted(frame, self._detector.frame_size),
            WEAK_FRACTION * self._options.score_min,
        )
        self._observe(frame)

    def _observe(self, frame: Frame) -> None:
        """Turn the last detections into the observations of a frame."""
        options, model = self._options, self._detector.model
        lens = Lens(options.view_deg, model.heights_m, options.approaches)
        self._scene.want(model.kinds)
        self._sight.see(frame, [detection.box for detection in self._detections])
        self._blindness.confirm(self._sight.fault)
        if self._awaited is not None:
            self._blindness.expect_result(self._rate.longest_ns)
        if self._sight.is_old:
            return
        exposed_ns = frame.captured_ns - frame.lag_ns - options.delay_ms * 1_000_000
        # A setting may raise `delay_ms`, and time must not run backwards for the trackers.
        self._exposed_ns = max(exposed_ns, self._exposed_ns + 1_000)
        frame = frame._replace(captured_ns=self._exposed_ns)
        height, width = frame.picture.shape[:2]
        observations = self._scene.see(
            self._detections, lens, frame.captured_ns, frame.aspect, (width, height)
        )
        finds_objects = any(each.score >= options.score_min for each in self._detections)
        finds_objects |= any(not track.missed for track in self._scene.objects)
        self._newest = self._sight.credible(
            observations, self._scene.floor, finds_objects=finds_objects
        )
        if self.pictures is not None:
            self.pictures.fault = self._sight.state
            self.pictures.see(frame, self._scene.objects, self._scene.crossed)
        if self.watcher is not None:
            self.watcher(frame, self._scene.objects, options)
        for observation in self._newest:
            self._crossings.update(observation.counts)
        self._decided_or_ended.set()


_CAMERAS: Final[WeakSet[CameraSensor]] = WeakSet()
"""All cameras of this process."""

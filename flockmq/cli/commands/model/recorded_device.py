"""Feeds a recording to the world and the model inputs of one device, on the recording's clock.

The model runs after a picture or a message with one of its values, and with floor inputs when the device's own
`FloorSchedule` says so. An inference takes no time here, so none is late or superseded. The models are loaded into this
process, so their files must be the operator's own. No model runs before the state at the start is known
(`recording_start.py`).

A recording has no mesh headers. So messages count in the recorded order, and their ages lack the time in transit.
"""

from __future__ import annotations

import math
from contextlib import suppress
from itertools import groupby
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import msgspec
import numpy as np

from flockmq.cli.commands.messages.gaps import GAP_TOPIC
from flockmq.cli.commands.model.recorded_labels import RecordedLabels
from flockmq.cli.commands.model.recorded_picture import PictureForm, RecordedPicture
from flockmq_agent.contract.errors import ConfigError, SettingError
from flockmq_agent.contract.limits import STATE_AGE_MAX_MS
from flockmq_agent.contract.local_topics import CATCH_UP_TOPIC, MODEL_CAUSE, STOP_TOPIC
from flockmq_agent.contract.payloads.floor import SEARCH_TILE_EXPIRY_S
from flockmq_agent.contract.payloads.hall import hall_setting
from flockmq_agent.contract.recording import CAMERA_TOPIC, CameraState
from flockmq_agent.core.config.tables.floor import FloorConfig
from flockmq_agent.core.interfaces.backend import InferenceError, OutputNotFinite, StateKind
from flockmq_agent.core.signed_documents.selection import read_document
from flockmq_agent.engine.results import InputRefused
from flockmq_agent.engine.tensors.named_arrays import arrays_of, match_keys
from flockmq_agent.fleet.settings.halls import Halls
from flockmq_agent.fleet.settings.setting import read_setting
from flockmq_agent.inference.local.between_poses import BetweenPoses, awaits_pose, between_poses
from flockmq_agent.inference.local.field_inputs import ValueFields, WindowFields, make
from flockmq_agent.inference.local.input_sources import EXAMPLE
from flockmq_agent.inference.local.local_topics import is_new_reading
from flockmq_agent.inference.local.search_setup import start_search
from flockmq_agent.sensors.floor.own_claim import OwnClaim
from flockmq_agent.sensors.floor.poses import PoseHistory
from flockmq_agent.world.evidence.floor_schedule import FloorSchedule
from flockmq_agent.world.outcomes import Outcome
from flockmq_agent.world.reducer import World
from flockmq_agent.world.summaries.fleet_frames import frames_with_agents
from flockmq_broker.api.node import LOGICAL_BITS, is_record_topic
from flockmq_broker.api.security import ManifestSignatureError
from flockmq_broker.api.topics import Delivered, classify, parse, topic_names

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence

    from flockmq.cli.commands.model.recording_start import RecordingStart
    from flockmq.cli.output.message_line import MessageLine
    from flockmq_agent.core.config.device_config import Config
    from flockmq_agent.core.config.tables.models import ModelConfig
    from flockmq_agent.core.interfaces.backend import Array, Backend
    from flockmq_agent.world.values.paths import ValuePath

SILENCE_MAX_NS: Final = 60_000_000_000
"""How long a model with floor inputs goes on running after the last message. Reports have expired by then, and a wrong
time in a file must not cost years of inferences."""
SCANS_WITHIN_MS: Final = 1_000
"""The time within which each observer is taken to have sent a scan, if a recording lacks those from before."""


class ReplayedResult(NamedTuple):
    """One version's result for one recorded moment. Inputs and outputs are empty if there is a `problem`."""

    inputs: Mapping[str, Array]
    outputs: Mapping[str, Array]
    problem: str = ""
    """Why the version gave no result."""
    picture: str = ""
    """The name of the input that is a picture."""
    rows: Mapping[str, tuple[str | None, ...]] = {}
    """By input with `nearest`: the id of the object in each row."""

    @property
    def inputs_without_picture(self) -> dict[str, Array]:
        """The inputs that are small enough to be kept and shown."""
        return {name: array for name, array in self.inputs.items() if name != self.picture}


class ModelRun(NamedTuple):
    """One run of the model."""

    at_s: float
    """Seconds since the recording's first message."""
    decisions: list[ReplayedResult]
    """The decision of each version."""
    at_ms: int = 0
    """The recording's time, in milliseconds since 1970."""
    labels: Mapping[str, Any] = {}
    """By name: the labels that have a current value."""
    lacking_labels: Mapping[str, str] = {}
    """By name: why each other label has none."""

    @property
    def problem(self) -> str:
        """Why the run lacks a result or a label; empty if it is complete."""
        problems = (decision.problem for decision in self.decisions)
        return next(filter(None, (*problems, *self.lacking_labels.values())), "")


class _Record(NamedTuple):
    """A `StoredRecord`."""

    payload: bytes
    version: tuple[int, int, str]
    properties: bytes = b""


class RecordedDevice:
    """A device that hears a recording instead of a fleet.

    Args:
        config: The device's configuration.
        backends: The versions of its model, each with a name for messages. None gives the inputs alone.
        labels: By name: further values to read at each run. They do not run the model.
        form: The form of the pictures among inputs without a version.

    Raises:
        ConfigError: The configuration names no inputs, or they do not fit a version.
    """

    def __init__(
        self,
        config: Config,
        backends: Sequence[tuple[str, Backend | None]],
        labels: Mapping[str, ValuePath],
        form: PictureForm,
    ) -> None:
        if config.model is None or config.model.features != f"{make.__module__}:make":
            raise ConfigError(
                f"a recording needs [model] with inputs, as in {EXAMPLE}; features in Python need a running device"
            )
        site, device = config.site, config.device
        self._model, self._floor_config = config.model, config.floor or FloorConfig()
        self._world = World(site, device)
        self._halls = Halls(self._world, self._floor_config)
        self._halls.put(hall_setting(self._floor_config.frame), None)
        if body := self._floor_config.body:
            self._world.floor_state.set_own_body(body.kind, body.radius_m)
        if floor := config.floor:
            self._world.floor_state.configure(floor.frame, needs_scans=floor.needs_scans)
            self._world.floor_state.targets.remember(floor.remember)
        state = self._world.floor_state
        self._search = start_search(config, state) if config.model.searches else None
        for command in config.command:
            self._world.floor_state.required.add(command.age_max_ms * 1_000_000, (), -math.inf)
        if config.keeps_lost_robots:
            self._world.floor_state.remember_lost(
                (), 0, reach_age_ms=config.reach_age_ms, only_bodies=not config.keeps_lost_objects
            )
        self._poses = PoseHistory(self._floor_config, config.command)
        self._claim = OwnClaim(device)
        self._versions = [
            (_fields_for(config.model, device, name, backend), backend)
            for name, backend in backends
        ]
        self.pictures = {
            fields: RecordedPicture(fields.picture, fields.picture_layout, form)
            for fields, _ in self._versions
            if fields.picture is not None
        }
        self._unusable: dict[ValueFields, InputRefused] = {}
        """For each version: why it has not got the newest picture, until a run has said so."""
        self._blind = ""
        """Why the recorded device let its model give no results, such as a frozen camera; empty while it did."""
        self._camera = CameraState()
        self._needs_pictures = config.model_moves_robot
        """Whether no run may use an unusable picture, or one whose successor is overdue. `_blind` needs a version."""
        self._labels = RecordedLabels(labels, site, config.model.state_age_max_ms)
        for path in labels.values():
            path.watch(self._world)
        fields = self._versions[0][0]
        self._takes_objects = fields.picture is not None and fields.picture.takes_objects
        streams = any(backend and backend.state is StateKind.KEPT for _, backend in backends)
        self._in_order = bool(streams or fields.has_step or config.model.queue or self.pictures)
        """Whether each reading runs the model, even if several have the same time."""
        self._continued: set[ValueFields] = set()
        """The inputs of the streaming versions whose next inference continues their last."""
        self._received_ns = 0
        self._pose_topic = self._floor_config.pose_topic(site, device)
        self._has_new_pose = False
        """Whether a pose has come since the last run."""
        self._schedule: FloorSchedule | None = None
        if fields.floor is not None and not self._takes_objects:
            self._schedule = FloorSchedule(self._world, self._pose_topic)
            self._schedule.has_commands = any(not command.curve for command in config.command)
        self._matchers = [
            [topic_names.topic_matcher(path.topic_filter(site)) for path in inputs.paths]
            for inputs, _ in self._versions
        ]
        """For each version, the topics that it reads. The first version decides when all of them run."""
        for inputs, _ in self._versions:
            inputs.look(self._world, 0)  # declares the retained values that it reads
        self._settings: dict[str, Any] = {}
        """By `Setting.key`."""
        self._results_topic = topic_names.inference_topic(
            site=site, device=device, name=config.model.name
        )
        self._model_topic = topic_names.model_topic(site=site, name=config.model.name)
        self._clock = self._start_ns = self._now_ns = 0
        self._unheard_ms = 0
        """How long the inputs may depend on messages from before the recording, which it lacks."""
        self.sites: set[str] = set()
        """The sites that the recording has messages of."""

    @property
    def seconds(self) -> float:
        """The length of the recording so far."""
        return (self._now_ns - self._start_ns) / 1e9

    @property
    def search_s(self) -> float:
        """For how long the model's inputs count a search; 0 if they have no places."""
        return self._search.unsearched_s if self._search else 0.0

    def missing(self) -> str:
        """Describe a value that the inputs need and the recording has not had; empty if there is none."""
        return self._versions[0][0].missing(self._world.snapshot())

    def run(self, start: RecordingStart) -> Iterator[ModelRun]:
        """Apply the messages in their order, and yield each run of the model."""
        self._start_ns, schedule = start.first_ms * 1_000_000, self._schedule
        if schedule is not None:
            schedule.note_attempt(start.known_ms * 1_000_000)
        self._unheard_ms = self._time_to_hear_all_ms(start)
        if (version := start.values.get(self._model_topic)) is not None:
            for picture in self.pictures.values():  # a picture may have overtaken it
                picture.hear_version(version.topic, version.content())
        has_waited = False
        for at_ms, batch in groupby(start.lines(), lambda line: line.at_ms):
            at_ns = max(at_ms * 1_000_000, self._now_ns)
            if start.is_before_known(at_ns // 1_000_000):
                self._now_ns = at_ns
                has_waited |= self._hear([self._delivered(line) for line in batch])
                self._advance()
                continue
            if has_waited:
                has_waited = False
                yield from self._decide(self._now_ns)
            self._now_ns = self._now_ns or at_ns
            until_ns = min(at_ns, self._now_ns + SILENCE_MAX_NS)
            while (
                schedule is not None and (due_ns := max(schedule.due_ns, self._now_ns)) < until_ns
            ):
                yield from self._decide(due_ns)
            self._now_ns = at_ns
            messages = [self._delivered(line) for line in batch]
            for together in [[message] for message in messages] if self._in_order else [messages]:
                runs = self._hear(together)
                while runs:
                    yield from self._decide(at_ns)
                    runs = self._advance()
        if has_waited:
            yield from self._decide(self._now_ns)

    def _advance(self) -> bool:
        """Advance the sliding windows by one step if they have enough readings. Return whether any did."""
        advanced = [fields.advance() for fields, _ in self._versions]
        return any(advanced)

    def _time_to_hear_all_ms(self, start: RecordingStart) -> int:
        if start.is_whole:
            return 0
        if self._search is not None:
            return round(self._search.unsearched_s * 1_000)
        paths = [path for fields, _ in self._versions for path in fields.fleet_paths]
        for path in (*paths, *self._labels.paths.values()):
            if (path.combines_messages and path.argument.is_regular) or (
                path.kind == "alive" and not start.knows_who_lives
            ):
                return STATE_AGE_MAX_MS
        return SCANS_WITHIN_MS if any(fields.floor for fields, _ in self._versions) else 0

    def _delivered(self, line: MessageLine) -> Delivered:
        """Return a message with a clock that orders it after all earlier ones, as the device has passed them on."""
        self._clock = max(self._clock + 1, line.at_ms << LOGICAL_BITS)
        ids = parse(line.topic)
        if "device" in ids and "site" in ids:
            self.sites.add(ids["site"])
        origin = ids.get("device", "")
        published_ns = 0
        if line.properties and line.properties.expiry_s and classify(line.topic).name == "floor":
            age_s = SEARCH_TILE_EXPIRY_S - line.properties.expiry_s  # that of searched ground
            published_ns = self._now_ns - age_s * 1_000_000_000
        return Delivered(
            origin, 0, self._clock, 0, line.topic, line.content(), line.retained,
            rebuild=False, published_ns=published_ns,
        )  # fmt: skip

    def _hear(self, batch: Sequence[Delivered]) -> bool:
        """Apply messages that came together. Return whether the model runs."""
        world = self._world
        world.expire_until(self._now_ns)
        self._halls.hear(batch)
        for message in batch:
            self._take_register(message)
            self._take_report(message)
            self._take_mark(message)
        outcomes = world.apply_batch(batch, self._now_ns)
        if any(fields.floor for fields, _ in self._versions):
            world.floor_state.set_frames_with_agents(
                frames_with_agents(world.snapshot(), self._now_ns)
            )
        applied = [
            message
            for message, outcome in zip(batch, outcomes, strict=True)
            if is_new_reading(message, outcome)
        ]
        self._labels.hear(applied, self._now_ns)
        has_pose = False
        for message, outcome in zip(batch, outcomes, strict=True):
            if message.topic == self._pose_topic and outcome in {Outcome.APPLIED, Outcome.FAILED}:
                self._take_pose(message)
                has_pose = True
            for fields, _ in self._versions if outcome is Outcome.FAILED else ():
                fields.note_lost(message.topic, leaves_pause=True)
        readings = [
            [message for message in applied if any(match(message.topic) for match in matchers)]
            for matchers in self._matchers
        ]
        values = readings[0]
        has_picture = self._take_pictures(batch)
        if values or has_picture:
            if self._now_ns - self._received_ns > self._model.state_age_max_ms * 1_000_000:
                self._continued.clear()
            self._received_ns = self._now_ns
        runs = any(message.topic != self._results_topic for message in values)
        are_due = [
            fields.hear(messages, world.snapshot(), self._now_ns)
            if messages and isinstance(fields, WindowFields)
            else True
            for (fields, _), messages in zip(self._versions, readings, strict=True)
        ]
        runs = runs and are_due[0]
        runs = self._is_due([message.topic for message in values] if runs else [])
        return has_picture or (
            (runs or (has_pose and self._schedule is not None)) and not self._takes_objects
        )

    def _is_due(self, topics: Sequence[str]) -> bool:
        """Return whether the model runs for new values on these topics, or for a change of shared state or floor."""
        fields, schedule, now_ns = self._versions[0][0], self._schedule, self._now_ns
        has_changed = fields.has_new_fleet_values(self._world, now_ns)
        if schedule is None:
            return bool(topics) or has_changed
        return (
            schedule.decides_after_messages(now_ns)
            or (bool(topics) and (fields.has_step or schedule.decides_after_values(topics, now_ns)))
            or (has_changed and schedule.decides_after_change(now_ns))
        )

    def _take_pictures(self, batch: Sequence[Delivered]) -> bool:
        """Give each version its pictures. Return whether the first one has got any."""
        has_picture = False
        for fields, picture in self.pictures.items():
            for message in batch:
                if message.topic == self._model_topic:
                    picture.hear_version(message.topic, message.payload)
                elif picture.is_picture(message):
                    has_picture |= fields is self._versions[0][0]
                    self._unusable.pop(fields, None)
                    try:
                        picture.take(message, self._now_ns)
                    except InputRefused as refused:
                        self._unusable[fields] = refused
        return has_picture

    def _take_register(self, message: Delivered) -> None:
        """Keep a record, a setting, or a retained value that the model reads. Recordings lack the retain flag."""
        world, topic = self._world, message.topic
        if is_record_topic(topic) and topic.startswith(f"flock/v1/{world.site}/"):
            *_, table, key = topic.split("/")
            record = _Record(message.payload, (0, message.clock, ""))
            world.tables.set(table, key, record if message.payload else None)
        if topic in world.retained.topics:
            world.retained.set(topic, message.payload)
        elif classify(topic).name in {"setting", "device-setting"}:
            with suppress(SettingError, ManifestSignatureError):  # the devices have refused it, too
                setting = read_setting(read_document(None, topic, message.payload).data)
                if setting.site == world.site:
                    self._settings[setting.key] = setting.read()
                    own = self._settings.get(f"{world.device}/{setting.name}")
                    world.settings.set(
                        setting.name, self._settings.get(setting.name) if own is None else own
                    )

    def _take_report(self, message: Delivered) -> None:
        """Take the device's word for what no other message shows: that it is blind, or is catching up."""
        if message.topic not in {STOP_TOPIC, CATCH_UP_TOPIC}:
            return
        with suppress(msgspec.DecodeError):
            report = msgspec.json.decode(message.payload, type=dict[str, str])
            if message.topic == STOP_TOPIC:
                self._blind = report.get(MODEL_CAUSE, "")
                self._claim.stops = report
                if self._search is not None:
                    self._search.is_stopped = any(report.values())
            else:
                self._world.catch_up = report.get("state", self._world.catch_up)

    def _take_mark(self, message: Delivered) -> None:
        """Take what only a recorder learns: that it has lost messages, or that the camera's frames are unusable."""
        if message.topic == GAP_TOPIC:
            self._labels.note_gap(self._now_ns)
            self._continued.clear()
            for fields, _ in self._versions:
                for path in fields.paths:
                    fields.note_lost(path.topic_filter(self._world.site))
        elif message.topic == CAMERA_TOPIC:
            with suppress(msgspec.DecodeError):
                self._camera = msgspec.json.decode(message.payload, type=CameraState)
            for picture in self.pictures.values():
                picture.check_camera(self._camera.keys)

    def _take_pose(self, message: Delivered) -> None:
        """Use the robot's own reading of its pose, which is newer and more exact than the pose that it reports."""
        self._poses.add_payload(message.payload, self._now_ns)
        self._claim.put_on_map(self._poses, self._world, self._now_ns)
        self._has_new_pose = True
        if self._schedule is not None:
            self._schedule.note_pose(self._now_ns)

    def _kind_of_run(self, fields: ValueFields, backend: Backend | None) -> BetweenPoses:
        if backend is None or self._has_new_pose:
            return BetweenPoses.STEP
        return between_poses(
            fields, streams=backend.state is StateKind.KEPT, feeds_back=backend.feeds_back,
            has_pose=bool(self._pose_topic), has_commands=self._schedule is not None and self._schedule.has_commands,
        )  # fmt: skip

    def _decide(self, now_ns: int) -> Iterator[ModelRun]:
        """Yield a run of all versions, unless one of them waits for the next pose."""
        skips = any(self._kind_of_run(*version) is BetweenPoses.SKIP for version in self._versions)
        if skips and self._schedule is not None and awaits_pose(self._world, now_ns):
            self._schedule.note_attempt(now_ns)
            return
        decisions = []
        for fields, backend in self._versions:
            fields.look(self._world, now_ns)
            try:
                decisions.append(self._infer(fields, backend, now_ns))
            except InferenceError as error:
                self._continued.discard(fields)
                decisions.append(ReplayedResult({}, {}, error.reason))
        self._has_new_pose = False
        if self._schedule is not None and (floor := self._versions[0][0].floor) is not None:
            self._schedule.decided(floor.basis())
        labels, lacking = self._labels.current(self._world, now_ns)
        at_s = (now_ns - self._start_ns) / 1e9
        yield ModelRun(at_s, decisions, now_ns // 1_000_000, labels, lacking)

    def _infer(self, fields: ValueFields, backend: Backend | None, now_ns: int) -> ReplayedResult:
        """Run one version. Raises InferenceError."""
        if refused := self._unusable.pop(fields, None):
            raise refused
        if self._blind and fields.picture is not None:
            raise InputRefused(self._blind)
        if now_ns - self._start_ns < self._unheard_ms * 1_000_000:
            raise InputRefused(
                f"in the first {self._unheard_ms / 1000:g} s, the inputs may depend on messages from before the "
                "recording; record without a FILTER"
            )
        inputs = fields.inputs()
        age_max_ms = self._model.state_age_max_ms
        if fields.state_age_ns() > age_max_ms * 1_000_000:
            raise InputRefused(f"{fields.oldest} is older than state_age_max_ms, {age_max_ms} ms")
        picture = _picture_in(fields, inputs)
        if picture and self._needs_pictures and self._camera.problem:
            raise InputRefused(self._camera.problem)
        if picture and self._needs_pictures and self.pictures[fields].has_ceased(now_ns):
            raise InputRefused("the frames have stopped, or the recorder has missed some")
        if backend is None:
            exported = {name: np.ravel(array) for name, array in inputs.items()}
            if picture:
                exported[picture] = self.pictures[fields].exported(inputs[picture])
            return ReplayedResult(exported, {}, picture=picture, rows=fields.row_ids())
        arrays = arrays_of(inputs, backend.inputs)
        run = self._kind_of_run(fields, backend)
        proceed = backend.peek if run is BetweenPoses.PEEK else backend.step
        outputs = proceed(arrays) if fields in self._continued else backend.run(arrays)
        if backend.state is StateKind.KEPT and run is not BetweenPoses.PEEK:
            self._continued.add(fields)
        if not all(np.isfinite(array).all() for array in outputs if array.dtype.kind == "f"):
            raise OutputNotFinite("the output contains NaN or infinity")
        return ReplayedResult(
            {tensor.name: array for tensor, array in zip(backend.inputs, arrays, strict=True)},
            {tensor.name: array for tensor, array in zip(backend.outputs, outputs, strict=True)},
            picture=picture,
            rows=fields.row_ids(),
        )


def _picture_in(fields: ValueFields, inputs: Mapping[str, Any]) -> str:
    """Return the name of the input that is a picture; empty if none is."""
    names = match_keys(fields.keys, list(inputs))
    return next((names[key] for key in names if fields.configured[key][0] is fields.picture), "")


def _fields_for(model: ModelConfig, device: str, name: str, backend: Backend | None) -> ValueFields:
    """Return the inputs of `[model]`, fitted to one version. Raises ConfigError."""
    fields = make(device, model.options)
    fields.limit_pauses(model.state_age_max_ms)
    if backend is None:
        return fields
    try:
        fields.fit(backend.inputs)
    except InputRefused as error:
        raise ConfigError(f"[model] does not fit {name}: {error.reason}") from None
    return fields

"""Nearest-mean classifier on a model's features, taught by people and by the lessons of other devices.

`label_space.py` maps the model's features to vectors, `votes.py` aggregates all lessons into one mean per label, and
the label with the nearest mean is the result. A new lesson takes effect from the next reading on.

This module selects the examples of a lesson, and decides when lessons are shared. Examples are stored as model inputs,
and are evaluated again when the model's version changes. Lessons from devices that run a different version are ignored
until the versions match.

A failed request raises `NotTaught` with the reason, and changes nothing. A version whose label file cannot be read
produces no labels, and `report` gives the reason.
"""

from __future__ import annotations

import asyncio
import math
import time
from functools import partial
from typing import TYPE_CHECKING, Any, Final

import numpy as np

from flockmq.features.learning.examples import BYTES_MAX, ExampleFolder, StoredLesson
from flockmq.features.learning.label_names import label_key, name_problem, normalise_label
from flockmq.features.learning.label_space import FEATURES_MAX, LabelFileError, LabelSpace
from flockmq.features.learning.local_lessons import OwnLesson, OwnLessons, fewer_recognised
from flockmq.features.learning.recent_inputs import SECONDS_MAX, RecentInputs, examples_among
from flockmq.features.learning.votes import MAKER, OWN, LabelVotes
from flockmq_agent.contract.errors import NotTaught
from flockmq_agent.contract.local_topics import LABEL_TOPIC
from flockmq_agent.contract.payloads.lesson import EXAMPLES_MAX, LABELS_MAX, Lesson
from flockmq_agent.core.interfaces.backend import InferenceError
from flockmq_agent.core.reports.fields import LearningState
from flockmq_agent.engine.tensors.recorded_inputs import copy_input, restore_input
from flockmq_agent.inference.local.learner_interface import TeachingResult
from flockmq_agent.models.errors import TransferError
from flockmq_broker.api.errors import SecretUnusable
from flockmq_broker.api.runtime import get_logger, run_to_completion, wait_for_event
from flockmq_broker.api.topics import topic_names

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence
    from pathlib import Path

    from flockmq.features.learning.label_space import Vector
    from flockmq.features.learning.recent_inputs import RecentInput
    from flockmq_agent.core.optional_names.learning import LearnConfig
    from flockmq_agent.core.parts.local_device import LocalDevice
    from flockmq_agent.engine.failover_client import FailoverClient
    from flockmq_agent.engine.results import InferenceResult
    from flockmq_agent.inference.loop import Decision
    from flockmq_agent.models.manifest import Manifest
    from flockmq_agent.models.packages.library import ModelLibrary
    from flockmq_agent.models.rollout.follower import ModelFollower
    from flockmq_agent.world.reducer import World

logger = get_logger(__name__)

SECONDS: Final = 5.0
"""Default length of the recent period from which a lesson takes its examples."""
TEACHER_CHARACTERS_MAX: Final = 64
"""Maximum length of a teacher's name; longer names are truncated."""
CURRENT_S: Final = 10.0
"""How long the dashboard and the status show the label of the newest result as the current one. An estimate."""
POLL_S: Final = 5.0
"""Interval at which the running version is checked if there are no readings."""


class Learner:
    """Learns and recognises labels for one device's model.

    Args:
        config: `[learn]` of device.toml.
        folder: The folder in which examples are stored.
        name: The model's name.
        client: Runs the model.
        follower: Provides the running version.
        library: Provides the files of versions.
        local_device: This device.
        world: The device's world, with the lessons of other devices.
    """

    def __init__(
        self,
        config: LearnConfig,
        folder: Path,
        name: str,
        client: FailoverClient,
        follower: ModelFollower,
        library: ModelLibrary,
        local_device: LocalDevice,
        world: World,
    ) -> None:
        self._config = config
        self._name = name
        self._client = client
        self._follower = follower
        self._library = library
        self._local_device = local_device
        self._world = world
        self._topic = topic_names.lesson_topic(
            site=local_device.site, device=local_device.device, name=name
        )
        self._examples = ExampleFolder(folder)
        self._stored: list[StoredLesson] = []
        self._own = OwnLessons()
        self._recent = RecentInputs()
        self._input: Any = None
        self._early: tuple[Decision[Any], Any] | None = None
        """The newest result, with its input, from a version whose label space is not loaded yet."""
        self._manifest: Manifest | None = None
        """The manifest of the version to which all vectors belong."""
        self._files: frozenset[str] = frozenset()
        """The digests of that version's model files."""
        self._space: LabelSpace | None = None
        self._space_id = ""
        self._votes = LabelVotes()
        self._accepted: dict[str, Lesson] = {}
        """The accepted lesson of each other device."""
        self._ignored: dict[str, str] = {}
        """The reason for each ignored lesson, by device."""
        self._current_label = ""
        """The label of the newest result."""
        self._current_ns = 0
        """When the input of that result was captured."""
        self._published_label = ""
        """The label that was last published on LABEL_TOPIC."""
        self._problem = "the model has not run yet"
        self._changed = asyncio.Event()
        self._changing = asyncio.Lock()
        """Held while lessons are stored or deleted."""

    # Called for each reading.

    def save_input(self, model_input: Any) -> None:
        """Save a copy of the input that the model is about to run on."""
        self._input = copy_input(model_input)

    def recognise(self, decision: Decision[Any]) -> str:
        """Return a result's label, or an empty string. Publish the label to local clients if it has changed."""
        label = self._recognise(decision)
        if label != self._published_label:
            self._published_label = label
            self._local_device.publish_local(f"{LABEL_TOPIC}{self._name}", {"label": label})
        return label

    def may_publish(self, label: str) -> bool:
        """Return whether a label may be published to other devices. Locally taught labels require `share`."""
        return self._config.share or self._own.about(label) is None

    def _recognise(self, decision: Decision[Any]) -> str:
        if decision.model.sha256 not in self._files:
            self._early = decision, self._input
            self._changed.set()
            return ""
        return self._classify(decision, self._input)

    def _classify(self, decision: Decision[Any], model_input: Any) -> str:
        is_student = decision.provenance is not None and decision.provenance.kind == "student"
        if is_student and not any(tensor.classes for tensor in decision.model.outputs):
            return ""  # it has other features than its teacher, unless both score the same classes
        assert self._space is not None, "its files are known"
        try:
            vector = self._space.vector(self._features(decision))
        except ValueError as error:
            self._problem = str(error)
            return ""
        self._problem = ""
        self._recent.add(decision.captured_ns, model_input, vector)
        nearest = self._votes.nearest(vector, now=True)
        self._current_label = nearest.label if nearest is not None else ""
        self._current_ns = decision.captured_ns
        return self._current_label

    # Called for user requests.

    async def teach(self, label: str, seconds: float = SECONDS, by: str = "") -> TeachingResult:
        """Learn a label from the inputs of the last seconds that belong to no lesson yet.

        If there is no such input, the lesson of the newest one is corrected: its inputs of that period move to the new
        label. Repeating its label changes nothing, and gives no examples.

        Args:
            label: The label for those inputs. Case and extra spaces do not matter.
            seconds: Length of the period from which examples are taken.
            by: The teacher's name.

        Raises:
            NotTaught: There was no reading in that period, the label is invalid, or the lesson cannot be stored.
        """
        label = normalise_label(label)
        if problem := name_problem(label):
            raise NotTaught(problem)
        if not 0 < seconds <= SECONDS_MAX:
            raise NotTaught(
                f"a label can be taught for at most the last {SECONDS_MAX:.0f} s, not {seconds:g} s"
            )
        by = "".join(filter(str.isprintable, normalise_label(by)))[:TEACHER_CHARACTERS_MAX]
        async with self._changing:
            recent = self._recent.since(time.monotonic_ns() - round(seconds * 1e9))
            if not recent:
                raise NotTaught(
                    f"the model had no reading in the last {seconds:g} s"
                    + (f": {self._problem}" if self._problem else "; `flockmq status` may say why")
                )
            lessons = {earlier.path for earlier in self._stored}
            readings, corrected = (
                [reading for reading in recent if reading.lesson not in lessons],
                None,
            )
            if not readings:
                corrected = next(
                    earlier for earlier in self._stored if earlier.path == recent[-1].lesson
                )
                if label_key(corrected.label) == label_key(label):
                    return TeachingResult(label, 0)
                readings = [reading for reading in recent if reading.lesson == corrected.path]
            seen = examples_among(readings)
            model_inputs = [reading.model_input for reading in seen]
            store = asyncio.to_thread(self._store, label, by, model_inputs)
            stored, evicted = await run_to_completion(store)
            for reading in readings:
                reading.lesson = stored.path
            own_label = self._own.about(label)
            remaining = (
                [own for own in own_label.lessons if own.stored not in evicted] if own_label else []
            )
            lesson = OwnLesson(stored, [reading.vector for reading in seen])
            self._own.change(label, [*remaining, lesson])
            try:
                if corrected is not None:
                    await self._withdraw(readings, corrected)
            finally:
                await self._teach_own()
        return TeachingResult(label, len(seen), "" if corrected is None else corrected.label)

    async def forget(self, label: str) -> TeachingResult:
        """Delete this device's own lessons for a label.

        Raises:
            NotTaught: The device was not taught this label, or the disk cannot be written.
        """
        async with self._changing:
            lessons = [
                lesson for lesson in self._stored if label_key(lesson.label) == label_key(label)
            ]
            if not lessons:
                labels = {label_key(lesson.label): lesson.label for lesson in self._stored}
                raise NotTaught(
                    f"nobody has taught this device {normalise_label(label)!r}; it was taught: "
                    + (", ".join(sorted(labels.values())) or "nothing")
                )
            try:
                await run_to_completion(asyncio.to_thread(self._examples.remove, lessons))
            except OSError as error:
                raise NotTaught(f"{error.filename} cannot be deleted: {error.strerror}") from None
            self._stored = [
                lesson for lesson in self._stored if label_key(lesson.label) != label_key(label)
            ]
            self._own.change(label, [])
            await self._teach_own()
            if label_key(self._current_label) == label_key(label):
                self._current_label = ""
        return TeachingResult(lessons[-1].label, sum(lesson.examples for lesson in lessons))

    def wake(self) -> None:
        """Wake the background task, because a lesson from another device has arrived."""
        self._changed.set()

    def summary(self) -> LearningState:
        """Return the state for `flockmq status`."""
        return LearningState(labels=self._votes.count, now=self._label_now(), problem=self._problem)

    def _label_now(self) -> str:
        """Return the label of the newest result; empty if that result is old."""
        age_s = (time.monotonic_ns() - self._current_ns) / 1e9
        return self._current_label if age_s < CURRENT_S else ""

    def report(self) -> dict[str, Any]:
        """Return all labels, with their teachers and the number of held-out examples that are recognised."""
        labels = []
        teachers = self._votes.labels()
        for name, spellings in sorted(teachers.items()):
            own = self._own.about(name)
            lessons = [lesson.stored for lesson in own.lessons] if own is not None else []
            labels.append(
                {
                    "label": name,
                    "devices": sorted(spellings.keys() - {OWN, MAKER}),
                    "maker": MAKER in spellings,
                    "examples": sum(lesson.examples for lesson in lessons),
                    "tested": len(own.tested) if own is not None else 0,
                    "recognised": own.recognised if own is not None else 0,
                    "lessons": [
                        {"by": lesson.by, "at_ms": lesson.at_ms, "examples": lesson.examples}
                        for lesson in lessons
                    ],
                }
            )
        return {
            "model": self._name,
            "version": self._manifest.version if self._manifest is not None else None,
            "share": self._config.share,
            "now": self._label_now(),
            "problem": self._problem,
            "labels": labels,
            "unfit": self._incompatible_labels(),
            "ignored": dict(self._ignored),
        }

    def _incompatible_labels(self) -> list[str]:
        """Return the labels whose examples are incompatible with the running version."""
        if self._manifest is None:
            return []
        taught = {lesson.label for lesson in self._stored}
        return sorted(label for label in taught if self._own.about(label) is None)

    # The background task.

    async def run(self) -> None:
        """Track the running version and the lessons of other devices, until cancelled."""
        self._stored = await asyncio.to_thread(self._examples.load)
        while True:
            await self._follow_version()
            await self._take_lessons()
            await self._aggregate()
            await wait_for_event(self._changed, POLL_S)
            self._changed.clear()

    async def _follow_version(self) -> None:
        """If the running version has changed, load its label space and evaluate all examples again."""
        active = self._follower.active
        if active is None or active.manifest is self._manifest:
            return
        manifest = active.manifest
        try:
            space = await self._space_of(manifest)
        except (LabelFileError, TransferError, ValueError) as error:
            self._problem = f"the labels of version {manifest.version}: {error}"
            await asyncio.sleep(POLL_S)  # back off before the next attempt
            return
        self._problem = f"version {manifest.version} is still processing the examples"
        seen: dict[StoredLesson, OwnLesson] = {}
        while True:
            for stored in [lesson for lesson in self._stored if lesson not in seen]:
                seen[stored] = OwnLesson(stored, await self._evaluate(stored, space))
            async with self._changing:  # a lesson may have been taught meanwhile
                if all(lesson in seen for lesson in self._stored):
                    own = OwnLessons(
                        [seen[lesson] for lesson in self._stored if seen[lesson].vectors]
                    )
                    await self._use(manifest, space, own)
                    return

    async def _use(self, manifest: Manifest, space: LabelSpace, own: OwnLessons) -> None:
        """Switch recognition to a version's label space."""
        await self._compare(manifest, space, own)
        self._space, self._manifest, self._own = space, manifest, own
        self._files = frozenset(variant.content.sha256 for variant in manifest.variants)
        self._space_id = space.id(manifest.variants[0].content.sha256)
        self._recent.clear()
        self._accepted.clear()
        self._votes = LabelVotes()
        self._votes.teach(MAKER, space.means)
        self._problem = ""
        await self._teach_own()
        if self._early is not None and self._early[0].model.sha256 in self._files:
            self._classify(*self._early)  # so that a user can still label this input
        self._early = None

    async def _compare(self, manifest: Manifest, space: LabelSpace, own: OwnLessons) -> None:
        """Trigger a rollback if a version in its health window recognises fewer examples than its predecessor."""
        compared = self._follower.compared
        if compared is None or self._space is None or compared.version != manifest.version:
            return
        now = await asyncio.to_thread(own.recognised, space.means)
        before = await asyncio.to_thread(self._own.recognised, self._space.means)
        worse = fewer_recognised(now, before)
        if worse:
            compared.errors.worse = worse

    async def _space_of(self, manifest: Manifest) -> LabelSpace:
        """Return the label space of a version.

        Raises:
            LabelFileError: The label file is corrupt.
            TransferError: The label file cannot be fetched.
            ValueError: The model provides no usable features.
        """
        if manifest.labels is not None:
            return LabelSpace.decode(await self._library.read(manifest.labels))
        model = self._client.in_use
        if model is None:
            raise ValueError("it does not run yet")
        outputs = {tensor.name: tensor for tensor in model.outputs} or {"": model.output}
        features = math.prod(outputs[self._output(outputs)].shape)
        if features > FEATURES_MAX:
            raise ValueError(
                f"the model gives {features} features, and the limit is {FEATURES_MAX}"
            )
        return LabelSpace.unfitted(features)

    async def _evaluate(self, stored: StoredLesson, space: LabelSpace) -> list[Vector]:
        """Return the vectors of a lesson's examples, skipping examples on which the running version fails."""
        vectors, problem = [], ""
        for model_input in await asyncio.to_thread(self._examples.read, stored):
            by_name = isinstance(model_input, dict)
            infer: Any = self._client.infer_named if by_name else self._client.infer_filled
            try:
                _, result = await infer(partial(restore_input, model_input), is_reading=False)
                vectors.append(space.vector(self._features(result)))
            except (InferenceError, ValueError) as error:
                problem = str(error)
        if problem:
            logger.warning("examples of %r do not fit the model: %s", stored.label, problem)
        return vectors

    # Own lessons.

    def _store(
        self, label: str, by: str, model_inputs: Sequence[Any]
    ) -> tuple[StoredLesson, list[StoredLesson]]:
        """Store a lesson, and return it with the label's oldest lessons that were evicted for it. Blocks.

        Raises:
            NotTaught: A storage limit is reached, or the disk cannot be written.
        """
        mine = [lesson for lesson in self._stored if label_key(lesson.label) == label_key(label)]
        if not mine and len({label_key(lesson.label) for lesson in self._stored}) >= LABELS_MAX:
            raise NotTaught(f"this device was taught {LABELS_MAX} labels; let it forget one first")
        try:
            stored = self._examples.add(label, by, self._local_device.now_ms(), model_inputs)
            every = [*self._stored, stored]
            evicted: list[StoredLesson] = []
            while sum(lesson.size_bytes for lesson in every) > BYTES_MAX or (
                stored.examples + sum(lesson.examples for lesson in mine) > EXAMPLES_MAX
            ):
                if not mine:
                    self._examples.remove([stored])
                    raise NotTaught(
                        f"the examples of all labels would take more than {BYTES_MAX // 2**20} MB; let this device "
                        "forget one first"
                    )
                evicted.append(mine.pop(0))
                every.remove(evicted[-1])
            self._examples.remove(evicted)
        except SecretUnusable as error:
            raise NotTaught(str(error)) from None
        except OSError as error:
            raise NotTaught(f"{error.filename} cannot be written: {error.strerror}") from None
        self._stored = every
        return stored, evicted

    async def _withdraw(self, readings: Sequence[RecentInput], stored: StoredLesson) -> None:
        """Remove readings from a lesson of the running version. Raises NotTaught if the disk cannot be written."""
        own_label = self._own.about(stored.label)
        assert own_label is not None, "a new version empties the recent inputs"
        vectors = next(lesson.vectors for lesson in own_label.lessons if lesson.stored == stored)
        moved = {id(reading.vector) for reading in readings}
        positions = [at for at, vector in enumerate(vectors) if id(vector) not in moved]
        try:
            rest = await run_to_completion(
                asyncio.to_thread(self._examples.keep_only, stored, positions)
            )
        except (SecretUnusable, OSError) as error:
            raise NotTaught(
                f"the readings are learnt, but their earlier label {stored.label!r} could not be removed: {error}"
            ) from None
        logger.warning(
            "there was no new reading, so the last ones no longer count as %r", stored.label
        )
        remaining = (rest if lesson == stored else lesson for lesson in self._stored)
        self._stored = [lesson for lesson in remaining if lesson is not None]
        reduced = None if rest is None else OwnLesson(rest, [vectors[at] for at in positions])
        lessons = (reduced if lesson.stored == stored else lesson for lesson in own_label.lessons)
        self._own.change(stored.label, [lesson for lesson in lessons if lesson is not None])

    async def _teach_own(self) -> None:
        """Update this device's votes from its own lessons, and publish the shared means if they have changed."""
        self._votes.teach(OWN, self._own.means())
        before = self._world.snapshot().lessons.get((self._local_device.device, self._name))
        means = self._own.shared() if self._config.share else {}
        lesson = Lesson(space=self._space_id, labels=means) if means else None
        if lesson is None and before is not None:
            self._local_device.delete(self._topic)
        elif lesson is not None and lesson != before:
            self._local_device.publish(self._topic, lesson)
        await self._aggregate()

    # Lessons of other devices.

    async def _aggregate(self) -> None:
        """Aggregate and test all labels, yielding after each: one label takes milliseconds in a large fleet."""
        while self._votes.refresh():  # noqa: ASYNC110 - the loop computes, and does not poll
            await asyncio.sleep(0)
        for _ in self._own.test(self._votes):
            await asyncio.sleep(0)

    async def _take_lessons(self) -> None:
        """Update the votes from the lessons of other devices that match the running version."""
        if self._space is None:
            return
        lessons = {
            device: lesson
            for (device, model), lesson in self._world.snapshot().lessons.items()
            if model == self._name and device != self._local_device.device
        }
        self._ignored = {
            device: problem
            for device, lesson in lessons.items()
            if (problem := self._incompatibility(lesson))
        }
        for device in self._accepted.keys() - lessons.keys() | self._ignored.keys():
            if self._accepted.pop(device, None) is not None:
                self._votes.teach(device, {})
        for device, lesson in lessons.items():
            if device in self._ignored or self._accepted.get(device) is lesson:
                continue
            self._accepted[device] = lesson
            means = {
                label: np.frombuffer(label_mean.mean, "<f2").astype(np.float32)
                for name, label_mean in lesson.labels.items()
                if not name_problem(label := normalise_label(name))
            }
            self._votes.teach(device, means)
            await asyncio.sleep(0)  # a device that joins receives all lessons at once

    def _incompatibility(self, lesson: Lesson) -> str:
        """Return why another device's lesson must be ignored; empty if it is compatible."""
        assert self._space is not None
        if lesson.space != self._space_id:
            return "it belongs to another version of the model"
        if any(
            len(label_mean.mean) != 2 * self._space.values for label_mean in lesson.labels.values()
        ):
            return "its means have the wrong length"
        return ""

    # Features.

    def _features(self, result: Decision[Any] | InferenceResult) -> Any:
        """Return a result's features; for a batch, the first row's. Raises ValueError if there are none."""
        if len(result.outputs) < 2:
            return result.output
        name = self._output(result.outputs)
        (tensor,) = (output for output in result.model.outputs if output.name == name)
        return np.ravel(result.outputs[name])[: math.prod(tensor.shape)]

    def _output(self, outputs: Mapping[str, Any]) -> str:
        """Return the name of the output with the features. Raises ValueError."""
        name, names = self._config.output, ", ".join(outputs)
        if name and name not in outputs:
            raise ValueError(f"output in [learn] is {name}, and the model has: {names}")
        if not name and len(outputs) > 1:
            raise ValueError(f"specify the output with the features, as output in [learn]: {names}")
        return name or next(iter(outputs))

"""Learns labels from people, and from what other devices have learnt, for one device's model.

The model gives features. `label_space.py` turns them into vectors, `votes.py` joins all lessons, and the label with the
nearest mean is the answer. What people teach counts from the next reading on.

Decides: what counts as an example, and when lessons are shared. The examples are stored as inputs, so they are
evaluated again when another version of the model runs. Lessons of devices that run another version do not count
meanwhile.

On failure: `NotTaught`, with the reason; nothing has changed then. A version whose labels cannot be read gives no
labels, and `report` says why.
"""

from __future__ import annotations

import asyncio
import math
import time
from functools import partial
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import numpy as np

from flockmq_agent.contract.errors import NotTaught
from flockmq_agent.contract.local_topics import LABEL_TOPIC
from flockmq_agent.contract.payloads.lesson import EXAMPLES_MAX, LABELS_MAX, Lesson
from flockmq_agent.core.interfaces.backend import InferenceError
from flockmq_agent.core.reports.fields import LearningState
from flockmq_agent.inference.engine.tensors.recorded_inputs import copy_of, fill_again
from flockmq_agent.inference.learning.examples import BYTES_MAX, ExampleFolder, StoredLesson
from flockmq_agent.inference.learning.label_names import key_of, name_problem, tidied
from flockmq_agent.inference.learning.label_space import FEATURES_MAX, LabelFileInvalid, LabelSpace
from flockmq_agent.inference.learning.local_lessons import OwnLesson, OwnLessons, fewer_recognised
from flockmq_agent.inference.learning.recent_inputs import SECONDS_MAX, RecentInputs
from flockmq_agent.inference.learning.votes import MAKER, OWN, Votes
from flockmq_agent.inference.models.errors import TransferError
from flockmq_broker.base.errors import SecretUnusable
from flockmq_broker.base.logs import get_logger
from flockmq_broker.base.runtime.completion import run_to_completion
from flockmq_broker.topics import topic_names

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence
    from pathlib import Path

    from flockmq_agent.core.config.tables.models import LearnConfig
    from flockmq_agent.core.parts.local_device import LocalDevice
    from flockmq_agent.inference.engine.failover_client import FailoverClient
    from flockmq_agent.inference.engine.results import InferenceResult
    from flockmq_agent.inference.learning.label_space import Vector
    from flockmq_agent.inference.loop import Decision
    from flockmq_agent.inference.models.manifest import Manifest
    from flockmq_agent.inference.models.packages.library import ModelLibrary
    from flockmq_agent.inference.models.rollout.follower import ModelFollower
    from flockmq_agent.world.reducer import World

__all__ = ["SECONDS", "Learner", "Taught"]

logger = get_logger(__name__)

SECONDS: Final = 5.0
"""How far back a lesson reaches, unless its teacher says otherwise."""
TEACHER_CHARACTERS_MAX: Final = 64
"""Of who taught a label; more is cut off."""
LOOK_S: Final = 5.0
"""How often the running version is looked at if there are no readings."""


class Taught(NamedTuple):
    """What a device has learnt from one lesson."""

    label: str
    examples: int


class Learner:
    """What one device knows about the labels of its model.

    Args:
        config: `[learn]` of device.toml.
        folder: Where its examples are stored.
        name: The model's name.
        client: Runs the model.
        follower: Knows which version runs.
        library: Provides the files of versions.
        here: This device.
        world: The device's world, with the lessons of others.
    """

    def __init__(
        self,
        config: LearnConfig,
        folder: Path,
        name: str,
        client: FailoverClient,
        follower: ModelFollower,
        library: ModelLibrary,
        here: LocalDevice,
        world: World,
    ) -> None:
        self._config = config
        self._name = name
        self._client = client
        self._follower = follower
        self._library = library
        self._here = here
        self._world = world
        self._topic = topic_names.lesson_topic(site=here.site, device=here.device, name=name)
        self._examples = ExampleFolder(folder)
        self._stored: list[StoredLesson] = []
        self._own = OwnLessons()
        self._recent = RecentInputs()
        self._given: Any = None
        self._early: tuple[Decision[Any], Any] | None = None
        """The newest result of a version that is not known yet, with its input."""
        self._manifest: Manifest | None = None
        """That of the version to which all vectors belong."""
        self._files: frozenset[str] = frozenset()
        """The digests of its files."""
        self._space: LabelSpace | None = None
        self._space_id = ""
        self._votes = Votes()
        self._heard: dict[str, Lesson] = {}
        """By device: the lesson that counts."""
        self._ignored: dict[str, str] = {}
        """By device: why its lesson does not count."""
        self._now = ""
        """The label of the newest result."""
        self._told = ""
        """The label on LABEL_TOPIC."""
        self._problem = "the model has not run yet"
        self._changed = asyncio.Event()
        self._changing = asyncio.Lock()
        """Held while lessons are stored or deleted."""

    # Called for each reading.

    def keep_input(self, given: Any) -> None:
        """Keep a copy of what the model is about to run on."""
        self._given = copy_of(given)

    def recognise(self, decision: Decision[Any]) -> str:
        """Return the label of a result, and tell it the clients of this device; empty if there is none."""
        label = self._recognise(decision)
        if label != self._told:
            self._told = label
            self._here.publish_local(f"{LABEL_TOPIC}{self._name}", {"label": label})
        return label

    def may_tell(self, label: str) -> bool:
        """Return whether other devices may know that a result has this label: what is taught here is only shared."""
        return self._config.share or self._own.about(label) is None

    def _recognise(self, decision: Decision[Any]) -> str:
        if decision.model.sha256 not in self._files:
            self._early = decision, self._given
            self._changed.set()
            return ""
        return self._look_at(decision, self._given)

    def _look_at(self, decision: Decision[Any], given: Any) -> str:
        if decision.provenance is not None and decision.provenance.kind == "student":
            return ""  # a smaller model has other features
        assert self._space is not None, "its files are known"
        try:
            vector = self._space.vector(self._features(decision))
        except ValueError as error:
            self._problem = str(error)
            return ""
        self._problem = ""
        self._recent.add(decision.captured_ns, given, vector)
        nearest = self._votes.nearest(vector, now=True)
        self._now = nearest.label if nearest is not None else ""
        return self._now

    # Called by people.

    async def teach(self, label: str, seconds: float = SECONDS, by: str = "") -> Taught:
        """Learn what the last seconds showed.

        Args:
            label: What it was. Case and extra spaces do not matter.
            seconds: How far back the lesson reaches.
            by: Who says so.

        Raises:
            NotTaught: There was no reading in that time, the label is invalid, or it cannot be stored.
        """
        label = tidied(label)
        if problem := name_problem(label):
            raise NotTaught(problem)
        if not 0 < seconds <= SECONDS_MAX:
            raise NotTaught(f"a lesson reaches back up to {SECONDS_MAX:.0f} s, not {seconds:g}")
        by = "".join(filter(str.isprintable, tidied(by)))[:TEACHER_CHARACTERS_MAX]
        async with self._changing:
            seen = self._recent.since(time.monotonic_ns() - round(seconds * 1e9))
            if not seen:
                raise NotTaught(
                    f"the model had no reading in the last {seconds:g} s"
                    + (f": {self._problem}" if self._problem else "; `flockmq status` may say why")
                )
            given = [each.given for each in seen]
            store = asyncio.to_thread(self._store, label, by, given)
            stored, gone = await run_to_completion(store)
            known = self._own.about(label)
            kept = [each for each in known.lessons if each.stored not in gone] if known else []
            lesson = OwnLesson(stored, [each.vector for each in seen])
            self._own.change(label, [*kept, lesson])
            await self._teach_own()
        return Taught(label, len(seen))

    async def forget(self, label: str) -> Taught:
        """Forget what this device was taught about a label.

        Raises:
            NotTaught: It was taught no such label, or the disk cannot be written.
        """
        async with self._changing:
            found = [each for each in self._stored if key_of(each.label) == key_of(label)]
            if not found:
                known = {key_of(each.label): each.label for each in self._stored}
                raise NotTaught(
                    f"nobody has taught this device {tidied(label)!r}; it was taught: "
                    + (", ".join(sorted(known.values())) or "nothing")
                )
            try:
                await run_to_completion(asyncio.to_thread(self._examples.remove, found))
            except OSError as error:
                raise NotTaught(f"{error.filename} cannot be deleted: {error.strerror}") from None
            self._stored = [each for each in self._stored if key_of(each.label) != key_of(label)]
            self._own.change(label, [])
            await self._teach_own()
        return Taught(found[-1].label, sum(each.examples for each in found))

    def look(self) -> None:
        """Take in the lessons of other devices soon, since one has arrived."""
        self._changed.set()

    def summary(self) -> LearningState:
        """Return the state for `flockmq status`."""
        return LearningState(labels=self._votes.count, now=self._now, problem=self._problem)

    def report(self) -> dict[str, Any]:
        """Return all labels: who taught them, and how many of this device's examples are recognised."""
        labels = []
        teachers = self._votes.labels()
        for name, spellings in sorted(teachers.items()):
            own = self._own.about(name)
            lessons = [each.stored for each in own.lessons] if own is not None else []
            labels.append(
                {
                    "label": name,
                    "devices": sorted(spellings.keys() - {OWN, MAKER}),
                    "maker": MAKER in spellings,
                    "examples": sum(each.examples for each in lessons),
                    "tested": len(own.tested) if own is not None else 0,
                    "recognised": own.recognised if own is not None else 0,
                    "lessons": [
                        {"by": each.by, "at_ms": each.at_ms, "examples": each.examples}
                        for each in lessons
                    ],
                }
            )
        return {
            "model": self._name,
            "version": self._manifest.version if self._manifest is not None else None,
            "share": self._config.share,
            "now": self._now,
            "problem": self._problem,
            "labels": labels,
            "unfit": self._unfit(),
            "ignored": dict(self._ignored),
        }

    def _unfit(self) -> list[str]:
        """Return the labels whose examples the running version cannot take."""
        if self._manifest is None:
            return []
        taught = {each.label for each in self._stored}
        return sorted(label for label in taught if self._own.about(label) is None)

    # The task.

    async def run(self) -> None:
        """Follow the running version and the lessons of others, until cancelled."""
        self._stored = await asyncio.to_thread(self._examples.load)
        while True:
            await self._follow_version()
            await self._take_lessons()
            await self._join()
            try:
                async with asyncio.timeout(LOOK_S):
                    await self._changed.wait()
            except TimeoutError:
                pass
            self._changed.clear()

    async def _follow_version(self) -> None:
        """Look at all examples again if another version runs."""
        active = self._follower.active
        if active is None or active.manifest is self._manifest:
            return
        manifest = active.manifest
        try:
            space = await self._space_of(manifest)
        except (LabelFileInvalid, TransferError, ValueError) as error:
            self._problem = f"the labels of version {manifest.version}: {error}"
            await asyncio.sleep(LOOK_S)  # then it is tried again
            return
        self._problem = f"version {manifest.version} looks at the examples first"
        seen: dict[StoredLesson, OwnLesson] = {}
        while True:
            for stored in [each for each in self._stored if each not in seen]:
                seen[stored] = OwnLesson(stored, await self._evaluate(stored, space))
            async with self._changing:  # a lesson may have been taught meanwhile
                if all(each in seen for each in self._stored):
                    own = OwnLessons([seen[each] for each in self._stored if seen[each].vectors])
                    await self._use(manifest, space, own)
                    return

    async def _use(self, manifest: Manifest, space: LabelSpace, own: OwnLessons) -> None:
        """Recognise what a version gives from now on."""
        await self._compare(manifest, space, own)
        self._space, self._manifest, self._own = space, manifest, own
        self._files = frozenset(each.content.sha256 for each in manifest.variants)
        self._space_id = space.id(manifest.variants[0].content.sha256)
        self._recent.clear()
        self._heard.clear()
        self._votes = Votes()
        self._votes.teach(MAKER, space.means)
        self._problem = ""
        await self._teach_own()
        if self._early is not None and self._early[0].model.sha256 in self._files:
            self._look_at(*self._early)  # somebody may want to teach what it was
        self._early = None

    async def _compare(self, manifest: Manifest, space: LabelSpace, own: OwnLessons) -> None:
        """Have a version rolled back within its health window if it recognises fewer examples than the one before."""
        compared = self._follower.compared
        if compared is None or self._space is None or compared.version != manifest.version:
            return
        now = await asyncio.to_thread(own.recognised, space.means)
        before = await asyncio.to_thread(self._own.recognised, self._space.means)
        worse = fewer_recognised(now, before)
        if worse:
            compared.errors.worse = worse

    async def _space_of(self, manifest: Manifest) -> LabelSpace:
        """Return how the features of a version become vectors.

        Raises:
            LabelFileInvalid: Its file of labels is damaged.
            TransferError: It cannot be fetched.
            ValueError: The model gives no features.
        """
        if manifest.labels is not None:
            return LabelSpace.decode(await self._library.read(manifest.labels))
        model = self._client.in_use
        if model is None:
            raise ValueError("it does not run yet")
        outputs = {each.name: each for each in model.outputs} or {"": model.output}
        features = math.prod(outputs[self._output(outputs)].shape)
        if features > FEATURES_MAX:
            raise ValueError(f"the model gives {features} features; {FEATURES_MAX} are possible")
        return LabelSpace.plain(features)

    async def _evaluate(self, stored: StoredLesson, space: LabelSpace) -> list[Vector]:
        """Return the vectors of a lesson's examples; without those on which the running version does not run."""
        vectors, problem = [], ""
        for given in await asyncio.to_thread(self._examples.read, stored):
            by_name = isinstance(given, dict)
            infer: Any = self._client.infer_named if by_name else self._client.infer_filled
            try:
                _, result = await infer(partial(fill_again, given))
                vectors.append(space.vector(self._features(result)))
            except (InferenceError, ValueError) as error:
                problem = str(error)
        if problem:
            logger.warning("examples of %r do not fit the model: %s", stored.label, problem)
        return vectors

    # Own lessons.

    def _store(
        self, label: str, by: str, given: Sequence[Any]
    ) -> tuple[StoredLesson, list[StoredLesson]]:
        """Store a lesson, and return it with the oldest ones of this label that made room for it. Blocks.

        Raises:
            NotTaught: There is no room.
        """
        mine = [each for each in self._stored if key_of(each.label) == key_of(label)]
        if not mine and len({key_of(each.label) for each in self._stored}) >= LABELS_MAX:
            raise NotTaught(f"this device was taught {LABELS_MAX} labels; let it forget one first")
        try:
            stored = self._examples.add(label, by, self._here.now_ms(), given)
            every = [*self._stored, stored]
            gone: list[StoredLesson] = []
            while sum(each.size_bytes for each in every) > BYTES_MAX or (
                stored.examples + sum(each.examples for each in mine) > EXAMPLES_MAX
            ):
                if not mine:
                    self._examples.remove([stored])
                    raise NotTaught(
                        f"the examples of all labels would take more than {BYTES_MAX // 2**20} MB; let this device "
                        "forget one first"
                    )
                gone.append(mine.pop(0))
                every.remove(gone[-1])
            self._examples.remove(gone)
        except SecretUnusable as error:
            raise NotTaught(str(error)) from None
        except OSError as error:
            raise NotTaught(f"{error.filename} cannot be written: {error.strerror}") from None
        self._stored = every
        return stored, gone

    async def _teach_own(self) -> None:
        """Count what this device was taught, and share it if that has changed."""
        self._votes.teach(OWN, self._own.means())
        before = self._world.snapshot().lessons.get((self._here.device, self._name))
        means = self._own.shared() if self._config.share else {}
        lesson = Lesson(space=self._space_id, labels=means) if means else None
        if lesson is None and before is not None:
            self._here.delete(self._topic)
        elif lesson is not None and lesson != before:
            self._here.publish(self._topic, lesson)
        await self._join()

    # Lessons of others.

    async def _join(self) -> None:
        """Join all lessons, with pauses in which others run: a label takes milliseconds in a large fleet."""
        while self._votes.refresh():  # noqa: ASYNC110 - it computes
            await asyncio.sleep(0)
        for _ in self._own.test(self._votes):
            await asyncio.sleep(0)

    async def _take_lessons(self) -> None:
        """Count the lessons of other devices that are about the running version."""
        if self._space is None:
            return
        found = {
            device: lesson
            for (device, model), lesson in self._world.snapshot().lessons.items()
            if model == self._name and device != self._here.device
        }
        self._ignored = {
            device: problem for device, lesson in found.items() if (problem := self._misfit(lesson))
        }
        for device in self._heard.keys() - found.keys() | self._ignored.keys():
            if self._heard.pop(device, None) is not None:
                self._votes.teach(device, {})
        for device, lesson in found.items():
            if device in self._ignored or self._heard.get(device) is lesson:
                continue
            self._heard[device] = lesson
            means = {
                label: np.frombuffer(each.mean, "<f2").astype(np.float32)
                for name, each in lesson.labels.items()
                if not name_problem(label := tidied(name))
            }
            self._votes.teach(device, means)
            await asyncio.sleep(0)  # a newcomer hears of all devices at once

    def _misfit(self, lesson: Lesson) -> str:
        """Return why a lesson does not count; empty if it does."""
        assert self._space is not None
        if lesson.space != self._space_id:
            return "it is about another version of the model"
        if any(len(each.mean) != 2 * self._space.values for each in lesson.labels.values()):
            return "its means have the wrong length"
        return ""

    # Features.

    def _features(self, result: Decision[Any] | InferenceResult) -> Any:
        """Return the features in a result, of several rows those of the first. Raises ValueError if it has none."""
        if len(result.outputs) < 2:
            return result.output
        name = self._output(result.outputs)
        (tensor,) = (each for each in result.model.outputs if each.name == name)
        return np.ravel(result.outputs[name])[: math.prod(tensor.shape)]

    def _output(self, outputs: Mapping[str, Any]) -> str:
        """Return the name of the output with the features. Raises ValueError."""
        name, names = self._config.output, ", ".join(outputs)
        if name and name not in outputs:
            raise ValueError(f"output in [learn] is {name}, and the model has: {names}")
        if not name and len(outputs) > 1:
            raise ValueError(f"name the output with the features, as output in [learn]: {names}")
        return name or next(iter(outputs))

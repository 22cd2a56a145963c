"""Does a device's jobs of a refit: runs the model on its examples, fits the last layer, and verifies the result.

Examples are the teacher's kept answers, and the lessons of `flockmq model teach` whose label names a class. About a
fifth is held back, by a hash of the input, so no round and no later refit ever fits on it. The device rewrites its own
copy of the file to verify a change, so the figures include the rounding of weights.

Everything here blocks, and loads models. It runs in a process of its own (`fitter_process.py`).
"""

from __future__ import annotations

import zlib
from collections import Counter
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import msgspec
import numpy as np

from flockmq_agent.contract.errors import ModelUnusable
from flockmq_agent.core.interfaces.backend import InferenceError
from flockmq_agent.inference.engine.model_kinds import Kind  # noqa: TC001 - msgspec reads the annotations
from flockmq_agent.inference.engine.tensors.named_arrays import arrays_of
from flockmq_agent.inference.engine.usage import Usage  # noqa: TC001 - msgspec reads the annotations
from flockmq_agent.inference.learning.examples import ExampleFolder
from flockmq_agent.inference.learning.label_names import label_key
from flockmq_agent.inference.learning.refit.answer_folder import AnswerFolder
from flockmq_agent.inference.learning.refit.classifier import open_layer, scores_output
from flockmq_agent.inference.learning.refit.fitting import TrainingSet, softmax
from flockmq_agent.inference.learning.refit.limits import CLASSES_MAX
from flockmq_agent.inference.learning.refit.messages import (
    Count,
    Counted,
    Fit,
    Fitted,
    Matrix,
    Quality,
    Verified,
)
from flockmq_agent.inference.learning.refit.scoring import (
    calibrated_error,
    cross_entropy,
    right_answers,
)
from flockmq_agent.inference.learning.refit.similarity import is_repetition, sketch_of
from flockmq_agent.inference.models.packing.builder import load

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence

    from flockmq_agent.core.interfaces.backend import Array
    from flockmq_agent.inference.learning.refit.messages import Job, Result

__all__ = ["Fitter", "FitterSettings"]

HELD_BACK: Final = 5
"""One in this many examples is held back."""
OTHER_VERSION: Final = "answers for another version"
NO_CLASS: Final = "taught examples whose label is no class of the model"
EARLIER: Final = (
    "examples that were taught before release 0.10.0; refit = true in [learn] uses them"
)
REPEATED: Final = "examples that repeat others"
UNFIT: Final = "examples that do not fit the model, or give NaN"


class FitterSettings(msgspec.Struct, frozen=True):
    """The version to refit, and where the device has its examples."""

    kind: Kind
    usage: Usage
    version: str
    """The version's `version_id`."""
    answers: str
    """The folder of kept answers; empty if the device keeps none."""
    lessons: str
    teacher_share: float
    uses_earlier_lessons: bool = False
    """Whether the device has opted in for the lessons without `for_refits`."""


class _Example(NamedTuple):
    given: Any
    """The input as it was stored."""
    wanted: Array


class Fitter:
    """Holds the features of a device's examples, which it computes at once.

    Args:
        settings: What to refit.
        model: The version's file.
        on_progress: Takes the share of the examples that are done.

    Raises:
        NoLinearLayerError: The model cannot be refitted.
        ModelUnusable: The file does not load.
    """

    def __init__(
        self, settings: FitterSettings, model: bytes, on_progress: Callable[[float], None]
    ) -> None:
        self._settings = settings
        self._model = model
        self._layer = layer = open_layer(model, settings.kind, settings.usage)
        backend = load(layer.features_model, "the model", settings.kind)
        self._inputs = settings.usage.describe_inputs(backend.inputs)
        self._unused = Counter[str]()
        self._classes = Counter[int]()
        self._held_back: list[_Example] = []
        rows, wanted, sketches = [], [], list["Array"]()
        for example in self._examples(on_progress):
            try:
                arrays = self._arrays(example)
                features = backend.run(arrays)[layer.features_output].ravel()
            except InferenceError:
                features = np.empty(0)
            if len(features) != layer.features or not np.isfinite(features).all():
                self._unused[UNFIT] += 1
            elif is_repetition(sketch := sketch_of(arrays, self._inputs), sketches):
                self._unused[REPEATED] += 1
            else:
                sketches.append(sketch)
                self._classes[int(example.wanted.argmax())] += 1
                if zlib.crc32(b"".join(each.tobytes() for each in arrays)) % HELD_BACK:
                    rows.append(features)
                    wanted.append(example.wanted)
                else:
                    self._held_back.append(example)
        self._training = None
        if rows:
            self._training = TrainingSet(
                np.array(rows), np.array(wanted), layer.matrix(), has_bias=layer.bias is not None
            )

    def do(self, job: Job) -> Result:
        """Return the result of a job. Raises ValueError with a clause, or InvokeFailed."""
        if isinstance(job, Count):
            return Counted(
                dict(self._classes.most_common(CLASSES_MAX)),
                len(self._held_back),
                tuple(f"not used: {what} ({count})" for what, count in self._unused.items()),
                self._settings.teacher_share,
            )
        if self._training is None or not self._held_back:
            raise ValueError("it has too few examples")
        classes, features = np.array(job.classes), self._layer.features
        change = np.zeros((len(classes), features + 1))
        if job.change is not None:
            change = job.change.array(len(classes), features)
        if isinstance(job, Fit):
            return Fitted(Matrix.of(self._training.update(classes, change, job.devices)))
        rewritten = open_layer(self._model, self._settings.kind, self._settings.usage)
        rewritten.add(classes, change)
        wanted = np.array([each.wanted for each in self._held_back])
        old, new = self._answers_of(self._model), self._answers_of(bytes(rewritten.data))
        before = Quality(right_answers(old, wanted), calibrated_error(old, wanted))
        after = Quality(right_answers(new, wanted), cross_entropy(new, wanted))
        return Verified(len(wanted), before, after)

    def _answers_of(self, model: bytes) -> Array:
        """Return a file's probabilities for the held-back examples.

        Absurd weights may give NaN, or a file that does not load. The probabilities are then 0.
        """
        rows = np.zeros((len(self._held_back), self._layer.classes))
        try:
            backend = load(model, "the model", self._settings.kind)
        except ModelUnusable:
            return rows
        for row, example in zip(rows, self._held_back, strict=True):
            scores = backend.run(self._arrays(example))[scores_output(self._settings.usage)].ravel()
            if np.isfinite(scores).all():
                row[:] = (
                    scores if self._layer.gives_probabilities else softmax(scores.astype(float))
                )
        return rows

    def _arrays(self, example: _Example) -> list[Array]:
        """Return an example's inputs as the model takes them. Raises InputRefused."""
        given = example.given
        named = given if isinstance(given, dict) else {self._inputs[0].name: given}
        return arrays_of(named, self._inputs)

    def _examples(self, on_progress: Callable[[float], None]) -> Iterator[_Example]:
        """Yield people's examples, the newest first, so that they win against a teacher's for the same input."""
        settings = self._settings
        folder = ExampleFolder(Path(settings.lessons))
        lessons = folder.load()[::-1]
        answers = AnswerFolder(Path(settings.answers)).answers if settings.answers else []
        total, done = sum(each.examples for each in lessons) + len(answers), 0
        positions = _class_positions(
            settings.usage.classes.names() if settings.usage.classes else ()
        )
        for lesson in lessons:
            position = positions.get(label_key(lesson.label))
            if position is None:
                self._unused[NO_CLASS] += lesson.examples
            elif not (lesson.for_refits or settings.uses_earlier_lessons):
                self._unused[EARLIER] += lesson.examples
            else:
                wanted = np.zeros(self._layer.classes, np.float32)
                wanted[position] = 1
                yield from (_Example(given, wanted) for given in folder.read(lesson))
            done += lesson.examples
            on_progress(done / total)
        for answer in answers:
            if answer.version != settings.version:
                self._unused[OTHER_VERSION] += 1
            elif (stored := answer.read()) is not None:
                given, wanted = stored
                if wanted.shape == (self._layer.classes,) and np.isfinite(wanted).all():
                    yield _Example(given, wanted.astype(np.float32))
                else:
                    self._unused[UNFIT] += 1
            done += 1
            on_progress(done / total)


def _class_positions(names: Sequence[str]) -> dict[str, int | None]:
    """Return the class that each label names; None if it names several.

    A name such as "mouse, computer mouse" also answers to each of its synonyms, unless a class has that whole name.
    """
    whole: dict[str, int | None] = {}
    synonyms: dict[str, int | None] = {}
    for position, name in enumerate(names):
        for found, words in ((whole, [name]), (synonyms, name.split(","))):
            for key in set(map(label_key, words)):
                found[key] = None if key in found else position
    return synonyms | whole

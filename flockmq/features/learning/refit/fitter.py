"""Does the jobs of a refit on a set of examples: runs the model on them, fits the last layer, and verifies the result.

A fifth is held back (`holdout.py`), and no round fits on it. A copy of the file is rewritten to verify a change, so the
figures include the rounding of weights.

Everything here blocks, and loads models. On a device, it runs in a process of its own (`fitter_process.py`).
"""

from __future__ import annotations

from collections import Counter
from itertools import groupby
from typing import TYPE_CHECKING, Final, NamedTuple

import numpy as np

from flockmq.features.learning.refit.classifier import open_layer, scores_output
from flockmq.features.learning.refit.fitting import TrainingSet, softmax
from flockmq.features.learning.refit.holdout import Candidate, Origin, hold_back
from flockmq.features.learning.refit.limits import CLASSES_MAX, REASONS_MAX
from flockmq.features.learning.refit.messages import Counted, Quality, Verified
from flockmq.features.learning.refit.scoring import (
    calibrated_error,
    cross_entropy,
    right_answers,
)
from flockmq.features.learning.refit.similarity import is_repetition, sketch_of
from flockmq.models.packing.builder import load
from flockmq_agent.contract.errors import ModelUnusable
from flockmq_agent.core.interfaces.backend import InferenceError
from flockmq_agent.engine.tensors.named_arrays import arrays_of

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence

    from flockmq.features.learning.refit.example_files import (
        Example,
        ExampleFile,
        ExampleFiles,
    )
    from flockmq_agent.core.interfaces.backend import Array
    from flockmq_agent.engine.model_kinds import Kind
    from flockmq_agent.engine.model_options import ModelOptions

REPEATED: Final = "examples that repeat others"
NOT_FINITE: Final = "examples for which the model or the teacher gives NaN or infinity"
DAMAGED: Final = "files that are damaged or gone"


class _Usable(NamedTuple):
    """An example on which the model has run."""

    candidate: Candidate
    position: int
    """Its position in its file."""
    features: Array
    target: Array


class Fitter:
    """Holds the features of some examples, which it computes at once.

    Args:
        kind: The format of the version's file.
        options: The version's options.
        model: The version's file.
        examples: The examples' files.
        on_progress: Takes the fraction of the files that are done.

    Raises:
        NoLinearLayerError: The model cannot be refitted.
        ModelUnusable: The file does not load.
    """

    def __init__(
        self,
        kind: Kind,
        options: ModelOptions,
        model: bytes,
        examples: ExampleFiles,
        on_progress: Callable[[float], None],
    ) -> None:
        self._kind, self._options, self._model = kind, options, model
        self._layer = layer = open_layer(model, kind, options)
        # The file that gives the features no longer matches its signature, and so has other names for its inputs.
        self._inputs = options.describe_inputs(load(model, "the model", kind).inputs)
        self._unused = examples.unused.copy()
        usable = [*self._usable(examples.files, on_progress)][::-1]
        self._classes = Counter(example.candidate.best for example in usable)
        self._labelled = sum(example.candidate.origin is not Origin.ANSWER for example in usable)
        held_back, self._things = hold_back([example.candidate for example in usable])
        self._held_back = [*_read_again(examples.files, [usable[at] for at in sorted(held_back)])]
        self._training = None
        if fitted := [example for at, example in enumerate(usable) if at not in held_back]:
            self._training = TrainingSet(
                np.array([example.features for example in fitted]),
                np.array([example.target for example in fitted]),
                layer.matrix(),
                layer.logit_max,
                has_bias=layer.bias is not None,
            )

    @property
    def features(self) -> int:
        """The number of the last layer's inputs."""
        return self._layer.features

    def count(self, teacher_share: float) -> Counted:
        """Return which examples there are, and why others are not used."""
        reasons = self._unused.most_common(REASONS_MAX)
        return Counted(
            dict(self._classes.most_common(CLASSES_MAX)),
            len(self._held_back),
            tuple(f"not used: {what:.450} ({count})" for what, count in reasons),
            teacher_share,
            self._labelled,
        )

    def fit(self, classes: Array, change: Array, devices: int) -> Array:
        """See `TrainingSet.update`. Raises ValueError with a clause."""
        if self._training is None:
            raise ValueError("it has too few examples")
        return self._training.update(classes, change, devices)

    def verify(self, classes: Array, change: Array) -> Verified:
        """Test the file before and after a change. Raises ValueError with a clause, or InvokeFailed."""
        if not self._held_back:
            raise ValueError("it has too few examples")
        rewritten = open_layer(self._model, self._kind, self._options)
        rewritten.add(classes, change)
        targets = np.array([self._probabilities(example) for example in self._held_back])
        old, new = self._answers_of(self._model), self._answers_of(bytes(rewritten.data))
        before = Quality(right_answers(old, targets), calibrated_error(old, targets))
        after = Quality(right_answers(new, targets), cross_entropy(new, targets))
        return Verified(len(targets), before, after, self._things)

    def _usable(
        self, files: Sequence[ExampleFile], on_progress: Callable[[float], None]
    ) -> Iterator[_Usable]:
        """Run the model on each example, and count those that cannot be used."""
        layer, sketches = self._layer, list["Array"]()
        backend = load(layer.features_model, "the model", self._kind)
        for number, file in enumerate(files):
            if not (examples := file.read()):
                self._unused[DAMAGED] += 1
            for position, example in enumerate(examples):
                try:
                    arrays = self._arrays(example)
                    features = backend.run(arrays)[layer.features_output].ravel()
                except InferenceError as error:
                    self._unused[f"examples that do not fit the model, since {error.reason}"] += 1
                    continue
                target = self._probabilities(example)
                if (features.shape, target.shape) != ((layer.features,), (layer.classes,)):
                    self._unused["examples with several rows, or for other classes"] += 1
                elif not (np.isfinite(features).all() and np.isfinite(target).all()):
                    self._unused[NOT_FINITE] += 1
                elif is_repetition(sketch := sketch_of(arrays, self._inputs), sketches):
                    self._unused[REPEATED] += 1
                else:
                    sketches.append(sketch)
                    candidate = Candidate(file.origin, number, int(target.argmax()))
                    yield _Usable(candidate, position, features, target)
            on_progress((number + 1) / len(files))

    def _answers_of(self, model: bytes) -> Array:
        """Return a file's probabilities for the held-back examples.

        Absurd weights may give NaN, or a file that does not load. The probabilities are then 0.
        """
        rows = np.zeros((len(self._held_back), self._layer.classes))
        try:
            backend = load(model, "the model", self._kind)
        except ModelUnusable:
            return rows
        for row, example in zip(rows, self._held_back, strict=True):
            scores = backend.run(self._arrays(example))[scores_output(self._options)].ravel()
            if np.isfinite(scores).all():
                row[:] = (
                    scores if self._layer.gives_probabilities else softmax(scores.astype(float))
                )
        return rows

    def _arrays(self, example: Example) -> list[Array]:
        """Return an example's inputs as the model takes them. Raises InputRefused."""
        model_input = example.model_input
        named = (
            model_input if isinstance(model_input, dict) else {self._inputs[0].name: model_input}
        )
        return arrays_of(named, self._inputs)

    def _probabilities(self, example: Example) -> Array:
        """Return the wanted probability of each class."""
        if not isinstance(example.target, int):
            return example.target
        return np.eye(1, self._layer.classes, example.target, dtype=np.float32).ravel()


def _read_again(files: Sequence[ExampleFile], chosen: Sequence[_Usable]) -> Iterator[Example]:
    """Yield some examples with their inputs, unless their files have gone meanwhile."""
    for number, of_file in groupby(chosen, lambda usable: usable.candidate.file):
        examples = files[number].read()
        yield from (
            examples[usable.position] for usable in of_file if usable.position < len(examples)
        )

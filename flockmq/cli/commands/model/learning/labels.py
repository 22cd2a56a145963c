"""Creates and checks a package's label file, with which devices classify a model's feature vectors."""

from __future__ import annotations

import math
from collections import Counter
from typing import TYPE_CHECKING, Final, NamedTuple

import msgspec
import numpy as np

from flockmq.cli.commands.model.learning.examples import find_examples, read_examples
from flockmq.cli.output.text import count_of, print_line
from flockmq.features.learning.label_space import FEATURES_MAX, LabelFileError, LabelSpace
from flockmq.features.learning.votes import MAKER, LabelVotes
from flockmq.models.packing.builder import load
from flockmq_agent.contract.errors import ModelUnusable
from flockmq_agent.core.interfaces.backend import InferenceError
from flockmq_agent.engine.model_kinds import SOURCE_KINDS
from flockmq_agent.models.file_digests import digests_of

if TYPE_CHECKING:
    from collections.abc import Mapping
    from pathlib import Path

    from flockmq.cli.commands.model.packing_options import ExampleOptions
    from flockmq_agent.core.interfaces.backend import Array, Backend, FloatArray
    from flockmq_agent.engine.model_kinds import Kind
    from flockmq_agent.models.manifest import Draft

HELD_OUT: Final = 5
"""One in HELD_OUT examples is held out for testing. The last examples of each label are chosen, since consecutive
examples of a recording are similar."""


class LabelTestResult(NamedTuple):
    """The test result for one label, on examples held out from learning."""

    label: str
    examples: int
    held_out: int
    predicted_labels: Counter[str]
    """How often each label was predicted for the held-out examples."""

    @property
    def recognised(self) -> int:
        """The number of held-out examples that were classified correctly."""
        return self.predicted_labels[self.label]


class PackedLabels(NamedTuple):
    """An encoded label file, with its test results."""

    data: bytes
    tested: tuple[LabelTestResult, ...]

    def described(self) -> dict[str, dict[str, int]]:
        """Return the test results for `--json`."""
        return {
            result.label: {
                "examples": result.examples,
                "held_out": result.held_out,
                "recognised": result.recognised,
            }
            for result in self.tested
        }

    def print_results(self) -> None:
        """Print how many held-out examples are recognised for each label."""
        for result in self.tested:
            examples = count_of(result.examples, "example")
            if not result.held_out:
                print_line(f"label {result.label}: {examples}; a test needs at least {HELD_OUT}")
                continue
            others = [
                (name, n)
                for name, n in result.predicted_labels.most_common()
                if name != result.label
            ]
            wrong = ", ".join(f"{number} mistaken for {name}" for name, number in others)
            print_line(
                f"label {result.label}: {examples}, "
                f"{result.recognised} of {result.held_out} held-out examples are recognised"
                + (f"; {wrong}" if wrong else "")
            )


def add_labels(
    draft: Draft, files: Mapping[Kind, bytes], options: ExampleOptions, low: float, high: float
) -> tuple[Draft, PackedLabels]:
    """Learn labels from examples. Return the draft with the label file added, and the labels.

    Args:
        draft: The version being packed.
        files: The version's model files.
        options: The folder of examples, and the output to use.
        low: The input value of a black pixel.
        high: The input value of a white pixel.

    Raises:
        ModelUnusable: An example does not fit the model, or the output cannot serve as features.
        ModelMissing: An example cannot be read.
    """
    if options.folder is None:
        raise ModelUnusable("--features needs --examples, a folder of example inputs")
    if draft.detection.format:
        raise ModelUnusable(
            "--examples is for models that give features, not for those with --format"
        )
    kind = next(kind for kind in SOURCE_KINDS if kind in files)
    backend = load(files[kind], f"the {kind} file", kind, draft.options)
    at, inputs = _output(backend, options.output), draft.options.describe_inputs(backend.inputs)
    features = {
        label: np.array(
            [
                _run(backend, example, at, path)
                for path in paths
                for example in read_examples(path, inputs, (low, high))
            ]
        )
        for label, paths in find_examples(options.folder).items()
    }
    labels = PackedLabels(LabelSpace.fitted(features).encode(), _test(features))
    return msgspec.structs.replace(draft, labels_file=digests_of(labels.data)), labels


def _output(backend: Backend, name: str) -> int:
    """Return the index of the output that has the features. Raises ModelUnusable."""
    names = [tensor.name for tensor in backend.outputs]
    if name not in names if name else len(names) > 1:
        raise ModelUnusable(
            f"--features must specify the output with the features; the model has: {', '.join(names)}"
        )
    at = names.index(name) if name else 0
    values = 0 if backend.outputs[at].is_text else math.prod(backend.outputs[at].shape)
    if not 1 <= values <= FEATURES_MAX:
        raise ModelUnusable(
            f"--examples: {names[at]} has {values} values, and 1 to {FEATURES_MAX} can be features; export the model "
            "with an earlier layer as its output"
        )
    return at


def _run(backend: Backend, example: list[Array], at: int, path: Path) -> FloatArray:
    """Compute the features of an example, in the same way as a device."""
    try:
        features = backend.run(example)[at].astype(np.float32).ravel()
    except InferenceError as error:
        raise ModelUnusable(f"{path}: the model fails: {error.reason}") from None
    if not np.isfinite(features).all():
        raise ModelUnusable(f"{path}: the model gives NaN or infinity; leave this example out")
    return features


def _test(features: Mapping[str, FloatArray]) -> tuple[LabelTestResult, ...]:
    """Learn from most examples, and classify the held-out ones."""
    training = {
        label: examples[: len(examples) - len(examples) // HELD_OUT]
        for label, examples in features.items()
    }
    space, votes = LabelSpace.fitted(training), LabelVotes()
    votes.teach(MAKER, space.means)
    tested = []
    for label, examples in features.items():
        predictions = [votes.nearest(space.vector(one)) for one in examples[len(training[label]) :]]
        names = Counter(one.label for one in predictions if one is not None)
        tested.append(LabelTestResult(label, len(examples), len(predictions), names))
    return tuple(tested)


def check_labels(draft: Draft, data: bytes) -> None:
    """Check a version's label file, and print its labels.

    Raises:
        ModelUnusable: The file is corrupt, or does not fit the model.
    """
    try:
        space = LabelSpace.decode(data)
    except LabelFileError as error:
        raise ModelUnusable(f"the labels of {draft.name}: {error}; pack it again") from None
    outputs = draft.outputs if draft.tensors is None else draft.tensors.outputs
    if space.features not in {tensor.values for tensor in outputs}:
        raise ModelUnusable(
            f"the labels of {draft.name} are for {space.features} features, which no output has; pack it again"
        )
    print_line(f"labels: digest correct, {', '.join(space.means)}")

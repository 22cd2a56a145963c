"""`flockmq model refit --examples`: refits a classifier here, on a folder with a subfolder for each class."""

from __future__ import annotations

import difflib
from collections import Counter
from functools import partial
from typing import TYPE_CHECKING, Final

import numpy as np

from flockmq.cli.commands.model.learning.examples import (
    files_beside,
    files_by_folder,
    read_examples,
)
from flockmq.cli.output.progress import progress, waiting
from flockmq.cli.output.runtime_output import without_info_lines
from flockmq.cli.output.text import count_of, print_line
from flockmq.features.learning.label_names import label_key
from flockmq.features.learning.refit.classifier import cpu_variants
from flockmq.features.learning.refit.example_files import (
    Example,
    ExampleFile,
    ExampleFiles,
    class_positions,
    listed,
)
from flockmq.features.learning.refit.fitter import Fitter
from flockmq.features.learning.refit.holdout import Origin
from flockmq.features.learning.refit.limits import ROUNDS
from flockmq.features.learning.refit.outcome import NoRefitError, Outcome, choose_classes
from flockmq.models.packing.builder import load

if TYPE_CHECKING:
    from collections.abc import Sequence
    from pathlib import Path

    from flockmq_agent.core.interfaces.backend import TensorInfo
    from flockmq_agent.engine.model_options import ModelOptions
    from flockmq_agent.models.packages.package import Package

FILES_MAX: Final = 5_000
"""Maximum number of files. The fifth that is held back takes 600 MB as pictures of 224 x 224."""


def refit_on_folder(package: Package, folder: Path, shape: tuple[int, int]) -> Outcome:
    """Fit a package's last layer, which has `shape` classes and features, as a single device would.

    Raises:
        NoRefitError: The examples cannot give a better version.
        ModelUnusable: A file or a subfolder has no examples for the model.
        ModelMissing: A file cannot be read.
        SensorError: A picture is damaged.
    """
    options, kind = package.draft.options, cpu_variants(package.draft)[0].kind
    model, fractions_done = package.read(kind), [0.0]
    with (
        without_info_lines() as errors,
        progress(lambda: (f"reading {folder}", fractions_done[-1]), errors),
    ):
        inputs = options.describe_inputs(load(model, "the model", kind).inputs)
        fitter = Fitter(
            kind, options, model, _files_in(folder, options, inputs), fractions_done.append
        )
    counted = fitter.count(teacher_share=0.0)
    if others := files_beside(folder):
        print_line(
            f"not used: files outside the folders of classes: {listed(path.name for path in others)}"
        )
    for unused in counted.unused:
        print_line(unused)
    classes = np.array(choose_classes([counted], *shape))
    print_line(
        f"refitting {len(classes)} of {shape[0]:,} classes on {count_of(counted.examples, 'example')} in {folder}; no "
        "device takes part"
    )
    with without_info_lines() as errors, waiting("fitting", errors):
        change = np.zeros((len(classes), shape[1] + 1))
        for _ in range(ROUNDS):
            change += fitter.fit(classes, change, devices=1)
        verified = fitter.verify(classes, change)
    return Outcome(classes, change, {str(folder): counted}, {str(folder): verified})


def _files_in(folder: Path, options: ModelOptions, inputs: Sequence[TensorInfo]) -> ExampleFiles:
    """Return the files in a folder's subfolders. Raises NoRefitError, ModelUnusable, ModelMissing."""
    positions, by_folder = class_positions(options), files_by_folder(folder)
    if not positions:
        raise NoRefitError("the package has no names for its classes; pack it with --labels")
    keys = {subfolder: label_key(subfolder.name) for subfolder in by_folder}
    keys = {
        subfolder: key if key in positions else key.replace("_", " ")
        for subfolder, key in keys.items()
    }
    if unknown := [subfolder for subfolder, key in keys.items() if key not in positions]:
        near = difflib.get_close_matches(keys[unknown[0]], positions, n=1)
        like = f', as "{unknown[0].name}" to "{near[0]}",' if near else " as in its labels,"
        raise NoRefitError(
            f"the model has no class {listed(subfolder.name for subfolder in unknown)}; rename each such folder in "
            f"{folder}{like} or remove it"
        )
    if (count := sum(map(len, by_folder.values()))) > FILES_MAX:
        raise NoRefitError(
            f"{folder} has {count:,} files, and the limit is {FILES_MAX:,}; use fewer"
        )

    def read(path: Path, position: int) -> list[Example]:
        names = [tensor.name for tensor in inputs]
        return [
            Example(dict(zip(names, arrays, strict=True)), position)
            for arrays in read_examples(path, inputs)
        ]

    files = []
    for subfolder, paths in by_folder.items():
        if (position := positions[keys[subfolder]]) is None:
            raise NoRefitError(
                f'several classes of the model are called "{subfolder.name}"; give {subfolder} the whole name of '
                "one, or pack the model with labels that differ"
            )
        files += [ExampleFile(Origin.FOLDER, partial(read, path, position)) for path in paths]
    return ExampleFiles(files, Counter())

"""The files with a refit's examples, and those that a device has: people's lessons and the teacher's kept answers.

All functions block.
"""

from __future__ import annotations

from collections import Counter
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import numpy as np

from flockmq.features.learning.examples import ExampleFolder
from flockmq.features.learning.label_names import label_key
from flockmq.features.learning.refit.answer_folder import AnswerFolder
from flockmq.features.learning.refit.holdout import Origin

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

    from flockmq.features.learning.examples import StoredLesson
    from flockmq.features.learning.refit.answer_folder import StoredAnswer
    from flockmq_agent.core.interfaces.backend import Array
    from flockmq_agent.engine.model_options import ModelOptions

EARLIER: Final = (
    "examples that were taught before release 0.10.0; refit = true in [learn] uses them"
)
NAMES_SHOWN: Final = 5


class Example(NamedTuple):
    """An input of the model, with what it should answer."""

    model_input: Any
    """An array, or a dictionary of arrays."""
    target: int | Array
    """The position of the class that a person has named, or a teacher's probabilities."""


class ExampleFile(NamedTuple):
    """A file with examples. They are read again when needed, since all of them may not fit into memory."""

    origin: Origin
    read: Callable[[], Sequence[Example]]
    """Returns none if the file is damaged or gone."""


class ExampleFiles(NamedTuple):
    """All files for a refit."""

    files: list[ExampleFile]
    """Of equal inputs, the first one counts."""
    unused: Counter[str]
    """The numbers of other examples, by a description with the reason."""


def files_of_device(
    lessons: str, answers: str, version: str, options: ModelOptions, *, uses_earlier_lessons: bool
) -> ExampleFiles:
    """Return people's lessons, the newest first, and then the teacher's answers for a version.

    Args:
        lessons: The folder of lessons.
        answers: The folder of kept answers; empty if the device keeps none.
        version: The `version_id` of the version to refit.
        options: That version's options, which have its class names.
        uses_earlier_lessons: Whether the device has opted in for the lessons without `for_refits`.
    """
    folder, positions = ExampleFolder(Path(lessons)), class_positions(options)
    files, unused, strangers = [], Counter[str](), Counter[str]()

    def read(lesson: StoredLesson, position: int) -> list[Example]:
        return [Example(model_input, position) for model_input in folder.read(lesson)]

    for lesson in reversed(folder.load()):
        if (position := positions.get(label_key(lesson.label))) is None:
            strangers[lesson.label] += lesson.examples
        elif not (lesson.for_refits or uses_earlier_lessons):
            unused[EARLIER] += lesson.examples
        else:
            files.append(ExampleFile(Origin.LESSON, partial(read, lesson, position)))
    if strangers:
        why = f"whose label does not match exactly one class of the model, such as {listed(strangers)}"
        if not positions:
            why = "for a package without --labels"
        unused[f"taught examples {why}"] = strangers.total()
    for answer in AnswerFolder(Path(answers)).answers if answers else ():
        if answer.version == version:
            files.append(ExampleFile(Origin.ANSWER, partial(_read_answer, answer)))
        else:
            unused["answers for another version"] += 1
    return ExampleFiles(files, unused)


def _read_answer(answer: StoredAnswer) -> list[Example]:
    stored = answer.read()
    return [] if stored is None else [Example(stored[0], stored[1].astype(np.float32))]


def class_positions(options: ModelOptions) -> dict[str, int | None]:
    """Return the class that each `label_key` names; None if it names several.

    A name such as "mouse, computer mouse" also answers to each of its synonyms, unless a class has that whole name.
    """
    whole: dict[str, int | None] = {}
    synonyms: dict[str, int | None] = {}
    for position, name in enumerate(options.classes.names() if options.classes else ()):
        for positions, words in ((whole, [name]), (synonyms, name.split(","))):
            for key in set(map(label_key, words)):
                positions[key] = None if key in positions else position
    return synonyms | whole


def listed(names: Iterable[str]) -> str:
    """Return the first few names in quotes, and how many others there are."""
    names = [*names]
    more = f" and {len(names) - NAMES_SHOWN:,} more" if len(names) > NAMES_SHOWN else ""
    return ", ".join(f'"{name}"' for name in names[:NAMES_SHOWN]) + more

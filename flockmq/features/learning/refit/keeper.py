"""Keeps a teacher's answers, with their inputs, for the next refit."""

from __future__ import annotations

import asyncio
import math
import time
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from flockmq.features.learning.refit.answer_folder import AnswerFolder
from flockmq.features.learning.refit.classifier import version_id
from flockmq.features.learning.refit.fitting import softmax
from flockmq.features.learning.refit.limits import ANSWER_INTERVAL_S
from flockmq_agent.core.problems.finding import ProblemFinding
from flockmq_broker.api.errors import SecretUnusable
from flockmq_broker.api.runtime import run_to_completion

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from flockmq.features.offloading.teacher_answer import TeacherAnswer
    from flockmq_agent.core.interfaces.backend import Array

WAITING_MAX: Final = 16
"""Maximum number of answers that wait for the disk: 10 MB of pictures. Further ones are not kept."""


class AnswerKeeper:
    """Writes answers to disk in the background: all until the folder is full, and then one per interval.

    Args:
        folder: Where they are stored.
        count_max: How many are kept.
    """

    def __init__(self, folder: Path, count_max: int) -> None:
        self._folder = folder
        self._count_max = count_max
        self._waiting: asyncio.Queue[TeacherAnswer] = asyncio.Queue(WAITING_MAX)
        self._failure = ""

    def keep(self, answer: TeacherAnswer) -> None:
        """Note an answer, unless the student lacks its class."""
        if answer.best is not None:
            with suppress(asyncio.QueueFull):
                self._waiting.put_nowait(answer)

    async def run(self) -> None:
        """Store the answers, until cancelled."""
        folder = await asyncio.to_thread(AnswerFolder, self._folder)
        with suppress(OSError):  # the next answer reports it
            await run_to_completion(asyncio.to_thread(folder.evict, self._count_max))
        stored_s = -math.inf
        while True:
            answer = await self._waiting.get()
            version = version_id(answer.manifest)
            is_due = time.monotonic() - stored_s >= ANSWER_INTERVAL_S
            if is_due or (not self._failure and folder.has_room(version, self._count_max)):
                storing = asyncio.to_thread(self._store, folder, version, answer)
                if await run_to_completion(storing) or self._failure:
                    stored_s = time.monotonic()

    def problems(self) -> Iterator[ProblemFinding]:
        """Yield a problem while answers cannot be stored."""
        if self._failure:
            yield ProblemFinding(
                "model", "the teacher's answers are not kept", self._failure,
                "free some disk space, or remove keep_answers from [ask]", about="kept answers",
            )  # fmt: skip

    def _store(self, folder: AnswerFolder, version: str, answer: TeacherAnswer) -> bool:
        """Store an answer, and return whether it was new. Blocks."""
        (tensor,) = answer.manifest.options.describe_inputs([answer.manifest.inputs[0].info])
        try:
            if not folder.add(version, answer.values, tensor, _probabilities(answer.scores)):
                return False
            folder.evict(self._count_max, version)
        except SecretUnusable as error:
            self._failure = str(error)
        except OSError as error:
            self._failure = f"{error.filename} cannot be written: {error.strerror}"
        else:
            self._failure = ""
        return not self._failure


def _probabilities(scores: Array) -> Array:
    """Return a teacher's scores as probabilities. Scores outside of 0 to 1 are logits."""
    if scores.min() < 0 or not 0 < scores.max() <= 1:
        return softmax(scores)
    probabilities: Array = scores / scores.sum()
    return probabilities

"""The operator's side of a refit, without I/O: which device is asked what. `outcome.py` judges the results.

A refit has ROUNDS + 2 steps. Devices count their examples, fit in each round, and verify the combined change. In each
step, all devices first get their job and are then polled, so they work in parallel with one message in flight.

A device that refuses, does not answer, is too slow or sends nonsense is left out, and the others go on. Once it has
contributed, it counts as not improved, so an outage cannot turn a minority into a majority.
"""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, Final, NamedTuple, TypeAlias, TypeVar

import numpy as np

from flockmq.features.learning.refit.fitting import trimmed_mean
from flockmq.features.learning.refit.limits import (
    DEVICE_EXAMPLES_MIN,
    HELD_BACK_MIN,
    PROTECTED_FROM,
    ROUNDS,
)
from flockmq.features.learning.refit.messages import (
    Count,
    Counted,
    Fit,
    Fitted,
    Job,
    Matrix,
    Reply,
    Request,
    Verified,
    Verify,
)
from flockmq.features.learning.refit.outcome import NoRefitError, Outcome, choose_classes

if TYPE_CHECKING:
    from collections.abc import Callable, Generator, Iterable

    from flockmq_agent.core.interfaces.backend import Array

STEPS: Final = (
    "counting examples",
    *(f"round {n + 1} of {ROUNDS}" for n in range(ROUNDS)),
    "verifying",
)
ATTEMPTS: Final = 2
"""Attempts for each call. The second outlasts the repair of a link."""

_T = TypeVar("_T")
_R = TypeVar("_R", Counted, Fitted, Verified)


class Call(NamedTuple):
    """A request that the driver must send. It passes the reply back, or None if none came in time."""

    device: str
    request: Request


Exchange: TypeAlias = "Generator[Call, Reply | None, _T]"


class Refit:
    """One refit of a version.

    Args:
        devices: The devices to ask.
        version: The version's `version_id`.
        shape: The numbers of its classes and features.
        within_s: How long a device may take for one step.
        clock: Returns a monotonic time in seconds.
        say: Takes a sentence for the operator.
    """

    def __init__(
        self,
        devices: Iterable[str],
        version: str,
        shape: tuple[int, int],
        within_s: float,
        clock: Callable[[], float],
        say: Callable[[str], None],
    ) -> None:
        self._sessions = dict.fromkeys(sorted(devices), "")
        """The session of each device that still takes part."""
        self._version = version
        self._classes, self._features = shape
        self._within_s = within_s
        self._clock = clock
        self._say = say
        self._step = 0
        self._done: dict[str, float] = {}
        """How much of the present step each device has done, from 0 to 1."""
        self._is_protected = True

    def progress(self) -> tuple[str, float]:
        """Return the name of the present step, and the fraction of it that is done."""
        done = [*self._done.values()]
        return STEPS[self._step], sum(done) / max(1, len(done))

    def run(self) -> Exchange[Outcome]:
        """Yield each call, and return the outcome. Raises NoRefitError."""
        for device in [*self._sessions]:
            if (reply := (yield from self._call(device, Request()))) is not None:
                self._sessions[device] = reply.session
        counted = yield from self._count()
        classes = choose_classes(counted.values(), self._classes, self._features)
        examples = sum(count.examples for count in counted.values())
        self._say(f"refitting {len(classes)} of {self._classes:,} classes on {examples:,} examples")
        shape = len(classes), self._features
        change = None
        for _ in range(ROUNDS):
            self._step += 1
            updates = yield from self._fit(Fit(classes, change, len(self._sessions)))
            if 2 * len(updates) <= len(counted):
                raise NoRefitError(
                    f"only {len(updates)} of {len(counted)} devices are left; try again when they are back"
                )
            self._warn_if_unprotected()
            self._say(
                f"{STEPS[self._step]}: {len(updates)} of {len(counted)} devices have finished fitting"
            )
            change = Matrix.of(trimmed_mean(updates) + (change.array(*shape) if change else 0))
        assert change is not None
        self._step += 1
        verified = yield from self._ask_all(Verify(classes, change), Verified)
        return Outcome(np.array(classes), change.array(*shape), counted, verified)

    def _count(self) -> Exchange[dict[str, Counted]]:
        """Return the counts of the devices that have enough examples."""
        counted = yield from self._ask_all(Count(self._version), Counted)
        for device, count in [*counted.items()]:
            for unused in count.unused:
                self._say(f"{device}: {unused}")
            if max(count.classes, default=0) >= self._classes:
                self._leave_out(device, "it lists classes that the model does not have")
            elif count.examples < DEVICE_EXAMPLES_MIN or count.held_back < HELD_BACK_MIN:
                self._leave_out(device, _describe_lack(count))
        if not self._sessions:
            raise NoRefitError("all devices are left out")
        return {device: counted[device] for device in self._sessions}

    def _fit(self, job: Fit) -> Exchange[list[Array]]:
        """Return the valid updates of one round."""
        updates = []
        for device, fitted in (yield from self._ask_all(job, Fitted)).items():
            try:
                updates.append(fitted.update.array(len(job.classes), self._features))
            except ValueError as error:
                self._leave_out(device, f"it has sent {error}")
        return updates

    def _warn_if_unprotected(self) -> None:
        if self._is_protected and len(self._sessions) < PROTECTED_FROM:
            self._is_protected = False
            self._say(
                f"with fewer than {PROTECTED_FROM} devices, nothing protects against one that lies or has wrong labels"
            )

    def _ask_all(self, job: Job, kind: type[_R]) -> Exchange[dict[str, _R]]:
        """Give all devices a job, and return the results of those that finish it."""
        results: dict[str, _R] = {}
        self._done = dict.fromkeys(self._sessions, 0.0)
        due_s: dict[str, float] = {}
        waiting = deque(self._sessions)
        while waiting:
            device = waiting.popleft()
            request = Request(self._sessions[device], self._step, None if device in due_s else job)
            reply = yield from self._call(device, request)
            self._done[device] = 1.0
            if reply is None:
                continue
            if isinstance(reply.result, kind):
                results[device] = reply.result
            elif reply.result is not None:
                self._leave_out(device, "it has answered a different request")
            elif self._clock() > due_s.setdefault(device, self._clock() + self._within_s):
                self._leave_out(
                    device,
                    f"it has not finished in {self._within_s:g} s, since its own work comes first; raise --within",
                )
            else:
                self._done[device] = reply.progress
                waiting.append(device)
        return dict(sorted(results.items()))

    def _call(self, device: str, request: Request) -> Exchange[Reply | None]:
        """Return a device's reply; None if the device is left out."""
        for _ in range(ATTEMPTS):
            reply = yield Call(device, request)
            if reply is not None:
                break
        if reply is not None and not reply.refused:
            return reply
        self._leave_out(device, "it does not answer" if reply is None else reply.refused)
        return None

    def _leave_out(self, device: str, reason: str) -> None:
        del self._sessions[device]
        when = f" in {STEPS[self._step]}" if 0 < self._step <= ROUNDS else ""
        self._say(f"{device} is left out{when}: {reason}")


def _describe_lack(counted: Counted) -> str:
    """Say in a clause why a device's examples are too few."""
    if counted.examples >= DEVICE_EXAMPLES_MIN:
        return f"it has held back only {counted.held_back} of its {counted.examples} examples for a test"
    lack = f"it has too few usable examples ({counted.examples} of {DEVICE_EXAMPLES_MIN})"
    if counted.teacher_share and not counted.unused:
        return (
            f"{lack}; it keeps a teacher's answer only for an input that differs from earlier ones"
        )
    return lack

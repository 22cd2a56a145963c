"""The decision of one command, as a pure function. It has three rules.

1. The value always comes from all that is known. A curve or a model gives its result whatever evidence is missing, on
   all places at which an object was detected, is predicted, or was lost.
2. Each thing that the command needs has its own deadline (`deadlines.py`), and the earliest is the command's.
3. After that deadline, the safer of the value and the fallback holds.

The value may become safer at once, and less safe only as quickly as the settings allow.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Final, NamedTuple

from flockmq.features.hall.decision.deadlines import NEVER, of_ground, of_pose
from flockmq_agent.world.evidence.deadline import Deadline

if TYPE_CHECKING:
    from flockmq.features.hall.decision.deadlines import OfGround
    from flockmq.features.hall.decision.settings import Settings
    from flockmq_agent.world.evidence.deadline import NamedSources
    from flockmq_agent.world.evidence.floor_basis import FloorBasis

START_NS_MAX: Final = 5_000_000_000
"""Longest wait for observers after a start, however long evidence holds: twice the usual lifetime of a report."""
BURST: Final = 3
BURST_NS: Final = 5_000_000_000
"""This many lapses within this time jerk a drive. A robot that roams between access points has fewer."""
STABLE_NS: Final = 1_500_000_000
"""How long the evidence must be unbroken after such a burst: longer than the period of the slowest usual source."""
STEP_NS: Final = 100_000_000
"""The time between two steps of a rising value. A longer pause allows no larger step."""


class Result(NamedTuple):
    """The newest result of a curve or a model, or its failure."""

    value: float | None
    """A finite number; None for a failure."""
    captured_ns: int
    """When the reading was made that triggered it."""
    filled_ns: int
    """When its inputs were read."""
    has_floor_inputs: bool = False
    """Whether it has read the floor, and so accounts for lost objects. Any other result may have forgotten them."""
    lacks: str = ""
    """Why it has failed, or which of its inputs was only the last known value."""


class Memory(NamedTuple):
    """All that one decision passes on to the next."""

    started_ns: int
    value: float
    at_ns: int
    """When `value` was decided."""
    fallback: float
    reliable: float
    """The fallback after the last result that could be relied on."""
    is_starting: bool = True
    """Whether no result has had its pose and all its scans yet. What held the machine before the start is unknown."""
    is_proven: bool = False
    """Whether the deadline was still ahead."""
    whole_ns: float = -math.inf
    """Since when no evidence has been missing; infinite while some is."""
    lapses_ns: tuple[int, ...] = ()
    """When the last `BURST` deadlines passed."""
    stable_ns: int = 0
    """Until when the fallback holds after a burst of lapses."""
    released_ns: float = -math.inf

    @classmethod
    def at_start(cls, settings: Settings, now_ns: int) -> Memory:
        """Return the memory of a device that knows nothing."""
        safest = settings.safest
        return cls(started_ns=now_ns, value=safest, at_ns=now_ns, fallback=safest, reliable=safest)

    def released(self, settings: Settings, now_ns: int) -> Memory:
        """Return the memory after an operator has checked the surroundings. It forgets all results that are over."""
        fallback = settings.fallback
        return self._replace(
            fallback=fallback, reliable=fallback, is_starting=False, released_ns=now_ns
        )


class CommandDecision(NamedTuple):
    """What a command is."""

    value: float
    fallback: float
    """The value from the deadline on."""
    deadline: Deadline
    why: str
    """Why the value is the fallback; empty if it is not."""
    memory: Memory
    lacking: str = ""
    """The evidence that is missing or old, apart from the result itself."""
    slowed_by: str = ""
    """The unwatched ground that limits the value."""
    step_ns: float = math.inf
    """When a rising value takes its next step."""


def decide(
    settings: Settings,
    memory: Memory,
    basis: FloorBasis,
    named: NamedSources,
    result: Result,
    now_ns: int,
    ground: OfGround | None = None,
) -> CommandDecision:
    """Decide a command. Call this for each result, and again with the same result at the deadline.

    Args:
        settings: The command's settings.
        memory: That of the previous decision.
        basis: The scans and the pose that the result has read; the present ones if it has no floor inputs.
        named: The observers and readings that the command requires by name.
        result: The newest result.
        now_ns: The time.
        ground: What `of_ground` has returned for this basis earlier. It holds until one of its deadlines passes.
    """
    if ground is None or min(ground.deadlines, default=NEVER).has_passed(now_ns):
        ground = of_ground(settings, basis, named, now_ns)

    # Rule 2. Of several deadlines that have passed, the first gives the reason, since it may explain the others.
    pose = of_pose(settings, basis)
    evidence = _earliest(now_ns, pose, *named.deadlines, *ground.deadlines)
    if evidence.has_passed(now_ns):
        memory = memory._replace(whole_ns=math.inf)
    elif memory.whole_ns == math.inf:
        memory = memory._replace(whole_ns=basis.at_ns)
    own, informed = _of_result(settings, result, now_ns), _of_knowledge(settings, memory, result)
    start = _of_start(settings, memory, result)
    deadline = _earliest(now_ns, pose, *named.deadlines, own, evidence, informed, start)
    if memory.is_starting:
        needed = pose, *named.deadlines, own, *ground.deadlines, start
        lacks = any(
            deadline.has_passed(now_ns) and not deadline.is_remembered for deadline in needed
        )
        memory = memory._replace(is_starting=lacks)
    memory = _note_proof(
        settings, memory, result, now_ns, is_proven=not deadline.has_passed(now_ns)
    )

    # Rule 1.
    known_value = _known_value(settings, memory, result, now_ns)

    # Rule 3.
    if known_value is not None:
        memory = _note_fallback(
            settings, memory, result, known_value, has_pose=not pose.has_passed(now_ns)
        )
    why = slowed_by = ""
    if known_value is None or not memory.is_proven:
        target, why = memory.fallback, deadline.why
    elif now_ns < memory.stable_ns:
        target, why = (
            memory.fallback,
            "its inputs have repeatedly been late or missing, and are not steady yet",
        )
    elif ground.gap and settings.risk(ground.limit) < settings.risk(known_value):
        target, slowed_by = _within_reach(settings, ground.limit, known_value), ground.gap
    else:
        target = known_value

    value = _risen(settings, memory, target, now_ns)
    return CommandDecision(
        value=value,
        fallback=settings.safer(memory.fallback, value),
        deadline=deadline,
        why=why,
        memory=memory._replace(value=value, at_ns=now_ns),
        lacking=evidence.why if evidence.has_passed(now_ns) else "",
        slowed_by=slowed_by,
        step_ns=math.inf if value == target else now_ns + STEP_NS,
    )


def _earliest(now_ns: int, *deadlines: Deadline) -> Deadline:
    """Return the first deadline that has passed, or else the next one to pass."""
    return next((deadline for deadline in deadlines if deadline.has_passed(now_ns)), None) or min(
        deadlines
    )


def _of_result(settings: Settings, result: Result, now_ns: int) -> Deadline:
    if result.value is None or result.lacks:
        return Deadline.missing(result.lacks)
    source, age_ms = settings.source, settings.age_ns // 1_000_000
    at_ns = min(result.captured_ns, now_ns)
    why = f"{source} has given no result for {age_ms} ms"
    return Deadline(at_ns + settings.age_ns, why, f"{source}'s input", at_ns)


def _of_knowledge(settings: Settings, memory: Memory, result: Result) -> Deadline:
    """Check that a result was computed from the evidence that there is now."""
    if result.filled_ns < memory.whole_ns:
        return Deadline.missing(
            f"{settings.source} has given no result since its observers returned"
        )
    return NEVER


def _of_start(settings: Settings, memory: Memory, result: Result) -> Deadline:
    heard_all_ns = memory.started_ns + min(settings.age_ns, START_NS_MAX)
    if settings.safe and result.has_floor_inputs and result.filled_ns < heard_all_ns:
        return Deadline.missing(
            "the device has just started, and may not have heard from all observers"
        )
    return NEVER


def _note_proof(
    settings: Settings, memory: Memory, result: Result, now_ns: int, *, is_proven: bool
) -> Memory:
    """Note whether the deadline is ahead. After a burst of lapses, the evidence must first be stable."""
    if is_proven == memory.is_proven:
        return memory
    lapses_ns = memory.lapses_ns
    if not is_proven:
        return memory._replace(is_proven=False, lapses_ns=(*lapses_ns, now_ns)[-BURST:])
    is_burst = len(lapses_ns) == BURST and lapses_ns[-1] - lapses_ns[0] <= BURST_NS
    # Any other model may run on events, and its command may be meant to be a pulse.
    if is_burst and (settings.safe or result.has_floor_inputs):
        memory = memory._replace(stable_ns=now_ns + STABLE_NS)
    return memory._replace(is_proven=True)


def _known_value(settings: Settings, memory: Memory, result: Result, now_ns: int) -> float | None:
    """Return a result within the command's limits. It counts even if it is late, unless a release has dismissed it."""
    is_late = result.captured_ns + settings.age_ns <= now_ns
    if result.value is None or (is_late and result.filled_ns <= memory.released_ns):
        return None
    return min(max(result.value, settings.low), settings.high)


def _note_fallback(
    settings: Settings, memory: Memory, result: Result, value: float, *, has_pose: bool
) -> Memory:
    """Let the fallback follow a result. An unreliable one cannot make it less safe than the last reliable one did."""
    if memory.is_proven or (result.has_floor_inputs and has_pose and not memory.is_starting):
        fallback = settings.safer(settings.fallback, value)
        return memory._replace(fallback=fallback, reliable=fallback)
    limit = memory.reliable if result.has_floor_inputs else memory.fallback
    return memory._replace(fallback=settings.safer(limit, value))


def _within_reach(settings: Settings, limit: float, value: float) -> float:
    """Return a value under the limit of unwatched ground. By rule 3, such ground always allows the fallback."""
    limited = settings.safer(
        math.copysign(limit, value) if settings.safe == "zero" else limit, value
    )
    return max(limited, settings.safer(settings.fallback, value), key=settings.risk)


def _risen(settings: Settings, memory: Memory, target: float, now_ns: int) -> float:
    """Return the value that is as near to a target as the rise since the last decision allows."""
    if settings.rise_per_s == math.inf:
        return target
    start = settings.safer(memory.value, target)
    step = settings.rise_per_s * min(now_ns - memory.at_ns, 2 * STEP_NS) / 1e9
    if abs(target - start) <= step:
        return target
    return round(start + math.copysign(step, target - start), 6)

"""Decides whether the device's own model may give results, and tells its agents when it lacks a required source.

A model that moves a robot requires all sources of its own device (`world/evidence/own_sources.py`), since its other
inputs would keep it running without them. Any model also requires what `requires` of `[model]` lists.
"""

from __future__ import annotations

import asyncio
import time
from collections import deque
from typing import TYPE_CHECKING, Final

from flockmq_agent.contract.local_topics import MODEL_CAUSE
from flockmq_agent.contract.payloads.problem import NOTE
from flockmq_agent.contract.text.names import UNNAMED
from flockmq_agent.contract.typed_names import normal_text
from flockmq_agent.core.config.own_sensors import limit_line
from flockmq_agent.core.config.tables.requires import required_names
from flockmq_agent.core.parts.events import MotionEvent, NoResultEvent, StopEvent
from flockmq_agent.core.problems.finding import ProblemFinding
from flockmq_agent.world.evidence.floor_basis import FloorBasis
from flockmq_agent.world.evidence.own_sources import OwnSensors, OwnSources
from flockmq_agent.world.evidence.required_sources import Requires
from flockmq_agent.world.state.own_programs import RESTARTING

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Mapping, Sequence

    from flockmq_agent.core.config.tables.models import ModelConfig
    from flockmq_agent.core.interfaces.sensor import Observation
    from flockmq_agent.inference.local.input_adapter import FilledInput, InputAdapter
    from flockmq_agent.world.evidence.deadline import Deadline
    from flockmq_agent.world.floor.ground import Need
    from flockmq_agent.world.reducer import World

CHECK_S: Final = 0.25
"""How long after a run or a check the sources are checked again, since no message announces that one has expired."""
FREQUENT: Final = 5
MINUTE_S: Final = 60.0
"""This many stops within a minute are a problem, even if each is too short to be one, as for a command."""
CALM_S: Final = 15.0
"""The problem ends this long after the last stop began, which is more than the mean time between frequent ones."""
UNUSED_S: Final = 10.0
"""How long a program may take to send its first scan or reading (an estimate)."""


class ModelRequirements:
    """What the device's own model needs to give results.

    Args:
        config: `[model]` of device.toml.
        frame: That of the device's `[floor]`, if it has one.
        sensors: Those of the robot that the model moves; None if it moves none.
        world: The device's world.
        blind_cameras: The state of each blind camera of this device.
        inputs: The model's inputs.
        is_running: Returns whether a version runs. Until then a robot is not stopped, since it may be driven by hand.
        emit: Emits events to other parts.
    """

    def __init__(
        self,
        config: ModelConfig,
        frame: str | None,
        sensors: OwnSensors | None,
        world: World,
        blind_cameras: Mapping[str, str],
        inputs: InputAdapter,
        is_running: Callable[[], bool],
        emit: Callable[[object], None],
    ) -> None:
        self._world, self._inputs, self._is_running, self._emit = world, inputs, is_running, emit
        self._names = required_names(config.requires, world.device)
        self._requires = Requires(self._names, config.state_age_max_ms, frame, world, blind_cameras)
        self._own = sensors and OwnSources(sensors, world, blind_cameras, limit_line)
        self._limited = list(map(normal_text, config.sensor_age_max_ms))
        self._needs: tuple[Need, ...] = ()
        """What the last input has read from the floor."""
        self._blind_picture = ""
        """Why the pictures of a model that moves a robot are of no use; empty if they are good."""
        self._stops: dict[str, str] = {}
        """The reason for each other cause of a stop; empty once it has ended."""
        self._signalled = ""
        self._stops_began: deque[tuple[float, str]] = deque(maxlen=FREQUENT)
        """The time and the reason of the model's last stops."""
        self._timer: asyncio.TimerHandle | None = None
        self._checked_ns, self._is_check_due = 0, asyncio.Event()

    async def run(self) -> None:
        """Keep the stop signal up to date, until cancelled."""
        try:
            while self._names or self._own:
                self.check()
                self._check_after(time.monotonic_ns())
                await self._is_check_due.wait()
        finally:
            if self._timer is not None:
                self._timer.cancel()
            self._timer = None

    def _check_after(self, checked_ns: int) -> None:
        """Set the timer for CHECK_S after the moment for which the sources were last checked."""
        if self._timer is not None:
            self._timer.cancel()
        self._checked_ns = checked_ns
        self._is_check_due.clear()
        delay_s = CHECK_S - (time.monotonic_ns() - checked_ns) / 1e9
        self._timer = asyncio.get_running_loop().call_later(delay_s, self._is_check_due.set)

    def check(self) -> str:
        """Update the stop signal, and return why the model may give no result now; empty if it may."""
        self._note_check()
        lacks = self._verdict(self.missing())
        return self.why_withheld() or lacks

    def why_withheld(self) -> str:
        """Return why the robot may not move now, so that its model runs but publishes nothing; empty if it may."""
        self._emit(MotionEvent())
        return self._stop

    def checked(self, filled: FilledInput) -> FilledInput:
        """Return an input, marked as incomplete if it lacks a required source."""
        self._note_check()
        self._needs = tuple(filled.basis.moments) if filled.basis else ()
        lacks = self._verdict(self._missing_from(filled.basis) if filled.basis else self.missing())
        checked_ns = filled.basis.at_ns if filled.basis else time.monotonic_ns()
        # A run counts as a check, which saves a wake-up. An input from a queue may be older than the last check.
        if self._timer is not None and checked_ns > self._checked_ns:
            self._check_after(checked_ns)
        return filled._replace(age=filled.age._replace(lacks=lacks)) if lacks else filled

    def _note_check(self) -> None:
        if self._own is not None:
            self._own.note_check(time.monotonic_ns())

    def problems(self, model: str) -> Iterator[ProblemFinding]:
        """Yield the problems of the running model with this name."""
        yield from self._unused_limits()
        yield from self._frequent_stops(model)

    def _unused_limits(self) -> Iterator[ProblemFinding]:
        """Yield a note for each key of `sensor_age_max_ms` that applies to nothing. Only a running device can tell."""
        known = self._own.names if self._own else set()
        why = f"this robot's model requires {', '.join(sorted(known))[:200] or 'no such source'}"
        for name in self._limited:
            if name not in known:
                yield ProblemFinding(
                    "model", f"sensor_age_max_ms.{name} has no effect",
                    why if self._own else "the model moves no robot", "correct the key in [model], or remove it",
                    NOTE, about=f"sensor_age_max_ms.{name}", after_s=UNUSED_S,
                )  # fmt: skip

    def _frequent_stops(self, model: str) -> Iterator[ProblemFinding]:
        """Yield a problem if the model stops again and again. A command reports that itself."""
        if len(self._stops_began) < FREQUENT or self._inputs.drives_commands:
            return
        (first_s, _), *_, (last_s, why) = self._stops_began
        if last_s - first_s <= MINUTE_S and time.monotonic() - last_s <= CALM_S:
            do = "check that sensor, its link and the device's load"
            what = f"model {model} keeps losing its results"
            yield ProblemFinding("model", what, why, do, about="stops")

    def note_observation(self, observation: Observation) -> None:
        """Note that one of the device's sensors is working."""
        if self._own is not None:
            self._own.note_observation(str(observation.name), observation.captured_ns)

    def hear_stop(self, stop: StopEvent) -> None:
        """Withhold the results while another part stops the robot."""
        if stop.cause != MODEL_CAUSE:
            self._stops[stop.cause] = stop.why
            self.announce()

    def note_blind_picture(self, why: str) -> None:
        """Withhold the results while the model's pictures are of no use. `why` is empty once they are good again."""
        self._blind_picture = why
        self.announce()

    def announce(self) -> None:
        """Tell agents and commands at once if the model may give no more results."""
        if (lacks := self.check()) and self._is_running():
            self._emit(NoResultEvent(lacks))

    @property
    def held(self) -> str:
        """Why the model gives no results, if another part reports that in the status: its pictures, or a stop."""
        return self._lacking_picture or self._stop

    @property
    def _stop(self) -> str:
        return next(filter(None, self._stops.values()), "")

    @property
    def _lacking_picture(self) -> str:
        return self._blind_picture if self._inputs.takes_picture else ""

    def _verdict(self, missing: str) -> str:
        if missing and self._world.own_programs.is_restarting(time.monotonic_ns()):
            missing = RESTARTING
        why = (self._lacking_picture or missing) if self._is_running() else ""
        if why not in {"", RESTARTING} and not self._signalled:
            self._stops_began.append((time.monotonic(), why))
        if why != self._signalled:
            self._signalled = why
            self._emit(StopEvent(MODEL_CAUSE, why))
        return self._lacking_picture or missing

    def missing(self) -> str:
        """Describe the first required source that is missing now; empty if there is none."""
        if not self._names:
            return self._missing_own(())
        world, now_ns = self._world, time.monotonic_ns()
        own = world.floor_state.own_pose
        return self._missing_from(
            FloorBasis(world.floors(), world.device, own, now_ns, self._needs)
        )

    def _missing_from(self, basis: FloorBasis) -> str:
        named = self._requires.sources(basis, basis.at_ns).deadlines if self._names else ()
        for deadline in named:
            if deadline.has_passed(basis.at_ns):
                return f"`requires` is not met: {deadline.why}"
        return self._missing_own(named)

    def _missing_own(self, named: Sequence[Deadline]) -> str:
        """Describe the first of a robot's own sources that is missing. `named` has the deadlines of `requires`."""
        if self._own is None or self._lacking_picture or not self._is_running():
            return ""
        if self._world.floor_state.is_unusable:  # a user's features may take it for an empty one
            return "the map is unusable because of a bug"
        now_ns = time.monotonic_ns()
        deadlines = list(self._inputs.deadlines(self._own, now_ns))
        for name, entry in zip(self._names, named, strict=True):
            device, _, sensor = name.partition("/")
            if device == self._world.device:
                deadlines.append(
                    self._own.of_source(
                        sensor or UNNAMED, entry.evidence, entry.measured_ns, now_ns
                    )
                )
        deadlines += self._own.of_pose(self._needs)
        return next((one.why for one in deadlines if one.has_passed(now_ns)), "")

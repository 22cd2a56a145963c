"""One command: gives the decision (`decision/decide.py`) its inputs and the time, and publishes what it returns.

It decides for each result, at the decision's deadline, and at each step of a rising value. It publishes the value for
each usable result, for each change, and after REPEAT_NS, since messages at QoS 0 may be lost.

Each message is leased (flockmq_broker/node/leases.py): it expires in every queue when its result does, and every device
falls back by itself if no other message follows.
"""

from __future__ import annotations

import asyncio
import math
import time
from typing import TYPE_CHECKING, Final

from flockmq.features.hall.commands.lapses import Lapses
from flockmq.features.hall.commands.settings import settings_of
from flockmq.features.hall.decision.deadlines import OfGround, of_ground
from flockmq.features.hall.decision.decide import CommandDecision, Memory, Result, decide
from flockmq_agent.contract.payloads.command import CommandStatus
from flockmq_agent.contract.payloads.problem import TEXT_CHARACTERS_MAX
from flockmq_agent.core.optional_names.commands import VALUE
from flockmq_agent.world.evidence.deadline import Deadline
from flockmq_agent.world.evidence.floor_basis import FloorBasis
from flockmq_agent.world.evidence.required_sources import Requires
from flockmq_broker.api.runtime import reason_of

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from flockmq_agent.core.config.tables.floor import FloorConfig
    from flockmq_agent.core.optional_names.commands import ModelCommandConfig
    from flockmq_agent.core.parts.events import Origin
    from flockmq_agent.world.reducer import World
    from flockmq_broker.api.node import BrokerNode

REPEAT_NS: Final = 1_000_000_000
"""Longest time between two messages, and so how long a device that has just joined knows no command."""
FALLBACK_NS: Final = 2 * REPEAT_NS
"""The lease of a fallback, which outlasts its repetition."""
_MS: Final = 1_000_000


class Command:
    """One `[[command]]` of a running device.

    Args:
        config: The command's table.
        floor: The device's `[floor]`.
        world: The device's world.
        blind_cameras: The state of each blind camera of this device.
        node: Publishes the messages.

    Attributes:
        decision: The decision in force.
        origin: What the newest result rests on.
        before_deciding: Called before each decision. It may call `hold`.
        on_publish: Called with each value that has been published.
        on_switch: Called when the fallback becomes active, changes, or stops being active.
    """

    def __init__(
        self,
        config: ModelCommandConfig,
        floor: FloorConfig | None,
        world: World,
        blind_cameras: Mapping[str, str],
        node: BrokerNode,
    ) -> None:
        self.config, self._world, self._leased_topics = config, world, node.leased_topics
        self.settings = settings = settings_of(config, floor, world.device)
        self._requires = Requires(
            config.requires, config.age_max_ms, floor.frame if floor else None, world, blind_cameras
        )
        world.floor_state.required.add(
            settings.age_ns,
            config.requires,
            config.watched.range_m if config.watched else -math.inf,
        )
        self.origin: Origin | None = None
        self.before_deciding: Callable[[], None] = lambda: None
        self.on_publish: list[Callable[[float], None]] = []
        self.on_switch: Callable[[], None] = lambda: None
        self.lapses = Lapses()
        self.fallback_since_ns = self._published_ns = now_ns = time.monotonic_ns()
        self._fallbacks = 0
        self.held_by = ""
        """Why the robot has no permit, while that keeps the command at its safest value."""
        self._checked: tuple[FloorBasis, OfGround] | None = None
        """The last ground that was checked ahead of its result."""
        self._result = Result(
            None, now_ns, now_ns, lacks=f"{settings.source} has given no result yet"
        )
        self.decision = self._decided(Memory.at_start(settings, now_ns), now_ns)
        self._timer: asyncio.TimerHandle | None = None
        """None unless the command is running."""
        self._timer_ns = 0.0

    @property
    def status(self) -> CommandStatus:
        """The present value, why it is the fallback, and the age of its evidence."""
        decision = self.decision
        status = (
            self.config.topic,
            decision.value,
            decision.why[:TEXT_CHARACTERS_MAX],
            self._fallbacks,
        )
        oldest, measured_ns = decision.deadline.evidence, decision.deadline.measured_ns
        if not math.isfinite(measured_ns) or not (decision.memory.is_proven or decision.lacking):
            return CommandStatus(*status)
        return CommandStatus(*status, max(time.monotonic_ns() - int(measured_ns), 0) // _MS, oldest)

    def payload(self, value: float) -> bytes:
        """Return the message for a value."""
        return self.config.template.replace(VALUE, repr(value)).encode()

    def start(self) -> None:
        """Publish the safest value, and keep the command up to date from now on."""
        self._publish(now_ns := time.monotonic_ns())
        self._set_timer(now_ns)

    def stop(self) -> None:
        """Publish the safest value, and nothing afterwards."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer, safest = None, self.settings.safest
            self.decision = self.decision._replace(
                value=safest, fallback=safest, why="the device has stopped", step_ns=math.inf
            )
            self._publish(time.monotonic_ns())

    def check_ground(self, basis: FloorBasis) -> None:
        """Check the ground behind a result that is still being computed. This decides and publishes nothing."""
        now_ns = time.monotonic_ns()
        named = self._requires.sources(basis, now_ns)
        self._checked = basis, of_ground(self.settings, basis, named, now_ns)

    def on_value(self, value: float, origin: Origin) -> None:
        """Decide on the number that the curve or the model has given."""
        self.origin = origin
        if not math.isfinite(value):
            self.on_failure(f"{self.settings.source}'s result is not a finite number")
            return
        lacks, age_ms = origin.lacks, self.config.age_max_ms
        if time.monotonic_ns() - origin.captured_ns > (age_ms - 1) * _MS:
            lacks = f"{self.settings.source}'s result came after more than {age_ms} ms"
        # Seven digits are what float32 holds; more would publish 0.3 as 0.30000001192092896.
        value, has_floor_inputs = float(f"{value:.7g}"), origin.basis is not None
        self._result = Result(value, origin.captured_ns, origin.filled_ns, has_floor_inputs, lacks)
        self._update(self.decision.memory, is_result=True)

    def on_failure(self, why: str) -> None:
        """Decide on an inference without a usable number."""
        self._result = self._result._replace(value=None, lacks=why)
        self._update(self.decision.memory)

    def on_observation(self) -> None:
        """Note that a scan or a reading has arrived, which may be the missing one. It reruns a model of the floor."""
        if self.decision.lacking and not self._result.has_floor_inputs:
            self._update(self.decision.memory)

    def on_sight(self) -> None:
        """Decide again, since a camera of this device has become blind or sees again."""
        self._checked = None
        self._update(self.decision.memory)

    def hold(self, why: str) -> None:
        """Keep the safest value for this reason, whatever the results are. An empty reason ends that."""
        self.held_by = why
        self._update(self.decision.memory)

    def release(self) -> None:
        """End the hold that earlier results, or the start, have on the fallback."""
        self._update(self.decision.memory.released(self.settings, time.monotonic_ns()))

    def _decided(self, memory: Memory, now_ns: int) -> CommandDecision:
        """Decide, unless the command is held. A bug holds it too, since it may hide what is in the way."""
        try:
            decision, why = self._by_evidence(memory, now_ns), self.held_by
        except Exception as error:  # noqa: BLE001 - a stop must get through, and the timer must keep running
            why = self.held_by or f"a bug prevents its decision: {reason_of(error)}"
            start = Memory.at_start(self.settings, now_ns)
            decision = CommandDecision(start.value, start.value, Deadline.missing(why), why, start)
        if not why:
            return decision
        safest = self.settings.safest
        return decision._replace(
            value=safest, fallback=safest, why=why, step_ns=math.inf,
            memory=decision.memory._replace(value=safest),
        )  # fmt: skip

    def _by_evidence(self, memory: Memory, now_ns: int) -> CommandDecision:
        """Decide on the floor that the result has read, or on the present one."""
        world, basis = self._world, self.origin.basis if self.origin else None
        if basis is None or self._result.value is None:
            basis = FloorBasis(
                world.floors(),
                world.device,
                world.floor_state.own_pose,
                now_ns,
                basis.moments if basis else (),
            )
        named = self._requires.sources(basis, now_ns)
        ground = self._checked[1] if self._checked and self._checked[0] is basis else None
        return decide(self.settings, memory, basis, named, self._result, now_ns, ground)

    def _update(self, memory: Memory, *, is_result: bool = False) -> None:
        if self._timer is None:
            return
        self.before_deciding()
        before, now_ns = self.decision, time.monotonic_ns()
        decision = self._decided(memory, now_ns)
        # Deciding takes long on a busy device, so the deadline may have passed meanwhile.
        while not decision.why and decision.deadline.has_passed(now_ns := time.monotonic_ns()):
            decision = self._decided(memory, now_ns)
        self.decision = decision
        self.lapses.note(decision.deadline, now_ns, is_proven=decision.memory.is_proven)
        if decision.why and not before.why:
            self.fallback_since_ns, self._fallbacks = now_ns, self._fallbacks + 1
        has_switched = bool(decision.why) != bool(before.why)
        has_changed = has_switched or (decision.value, decision.fallback) != (
            before.value,
            before.fallback,
        )
        is_renewed = is_result or (
            self._result.has_floor_inputs and decision.deadline != before.deadline
        )
        if (
            has_changed
            or (is_renewed and not decision.why)
            or now_ns >= self._published_ns + REPEAT_NS
        ):
            self._publish(now_ns)
        if has_switched or (has_changed and decision.why):
            self.on_switch()
        # A postponed timer is only set again when it fires, which is cheaper.
        if self._due_ns() < self._timer_ns:
            self._set_timer(now_ns)

    def _publish(self, now_ns: int) -> None:
        decision, result = self.decision, self._result
        end_ns = decision.deadline.at_ns
        if decision.why:
            end_ns = now_ns + FALLBACK_NS
        elif not result.has_floor_inputs:  # later scans prolong its other evidence
            end_ns = min(result.captured_ns, now_ns) + self.settings.age_ns
        payloads = self.payload(decision.value), self.payload(decision.fallback)
        self._leased_topics.publish(
            self.config.topic, payloads[0], int(end_ns - now_ns) // _MS, payloads[1]
        )
        self._published_ns = now_ns
        for listener in self.on_publish:
            listener(decision.value)

    def _due_ns(self) -> float:
        decision = self.decision
        deadline_ns = decision.deadline.at_ns if decision.memory.is_proven else math.inf
        return min(self._published_ns + REPEAT_NS, deadline_ns, decision.step_ns)

    def _set_timer(self, now_ns: int) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer_ns = self._due_ns()
        delay_s = max(self._timer_ns - now_ns, _MS) / 1e9
        self._timer = asyncio.get_running_loop().call_later(delay_s, self._on_timer)

    def _on_timer(self) -> None:
        if self._due_ns() - time.monotonic_ns() < _MS:
            self._update(self.decision.memory)
        self._set_timer(time.monotonic_ns())

"""One command: decides between the result of its curve or model and the fallback, and publishes whichever holds.

    event                                         published
    the start, the stop                           the fallback; with `safe`, the safest value
    a result, in time, with all its evidence      the result within its limits
    a result that is late or lacks evidence       the fallback, which `safe` limits by that result
    an inference without a result or a number     the fallback
    the result or its evidence grows old          the fallback, by a timer for that moment
    nothing for REPEAT_NS                         the same again, since messages at QoS 0 may be lost

A result with floor inputs is judged by the floor from which they were filled, so no later scan renews it. Other results
are judged by the present floor.

Each message is leased (flockmq_broker/node/leases.py): it expires in every queue when its result does, and every device
falls back by itself if no other message follows.
"""

from __future__ import annotations

import asyncio
import math
import time
from typing import TYPE_CHECKING, Final

from flockmq_agent.actions.commands.fallback import Fallback
from flockmq_agent.actions.commands.lapses import Lapses
from flockmq_agent.actions.commands.outputs import OutputMismatchError, find_output
from flockmq_agent.actions.commands.requirements import NEVER, Deadline
from flockmq_agent.contract.payloads.command import CommandStatus
from flockmq_agent.contract.payloads.problem import TEXT_CHARACTERS_MAX
from flockmq_agent.core.config.tables.commands import VALUE
from flockmq_agent.core.parts.events import Origin
from flockmq_agent.world.floor.evidence import Evidence

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from flockmq_agent.actions.commands.outputs import OutputPlace
    from flockmq_agent.actions.commands.requirements import Requirements
    from flockmq_agent.core.config.tables.commands import ModelCommandConfig
    from flockmq_agent.core.interfaces.backend import TensorInfo
    from flockmq_agent.core.parts.events import ResultEvent
    from flockmq_broker.api.node import Node

__all__ = ["Command"]

REPEAT_NS: Final = 1_000_000_000
"""Longest time between two messages, and so how long a device that has just joined knows no command."""
FALLBACK_NS: Final = 2 * REPEAT_NS
"""The lease of a fallback, which outlasts its repetition."""
START_NS_MAX: Final = 5_000_000_000
"""Longest wait for observers after a start, however large `age_max_ms` is: twice the usual lifetime of a report."""
UNSTEADY: Final = "its evidence has lapsed repeatedly, and is not steady yet"
_MS: Final = 1_000_000


class Command:
    """The state of one `[[command]]`.

    Args:
        config: The command's table.
        requirements: The evidence that it requires.
        node: Publishes the messages.
        on_switch: Called when the fallback becomes active, changes, or stops being active.
    """

    def __init__(
        self,
        config: ModelCommandConfig,
        requirements: Requirements,
        node: Node,
        on_switch: Callable[[], None],
    ) -> None:
        self.config = config
        self._requirements = requirements
        self._node = node
        self._on_switch = on_switch
        self.on_publish: list[Callable[[float], None]] = []
        """Called with each value that has been published."""
        self.origin: Origin | None = None
        """What the newest result rests on."""
        self._source = "the curve" if config.curve else "the model"
        self._age_max_ns = config.age_max_ms * _MS
        self._low = -math.inf if config.min is None else config.min
        self._high = math.inf if config.max is None else config.max
        self._before, _, self._after = config.template.encode().partition(VALUE.encode())
        self.fallback = Fallback(config)
        self.lapses = Lapses()
        self.will_payload = self._payload(self.fallback.safest)
        self._place: tuple[Sequence[TensorInfo], OutputPlace] | None = None
        """The outputs of the model that gave the last result, and where the number is in them."""
        self._value = self.fallback.value
        self._why = f"{self._source} has given no result yet"
        self.fallback_since_ns = time.monotonic_ns()
        self._heard_all_ns = self.fallback_since_ns + min(self._age_max_ns, START_NS_MAX)
        """By when every punctual observer has reported. An earlier input may lack what held the robot before."""
        self._fallbacks = 0
        self._published_ns = 0
        self._newest_until_ns = 0
        """When the newest result is too old, whatever its evidence."""
        self._released_ns = -math.inf
        """The time of a release that no result reflects yet."""
        self._result: Deadline | None = None
        """The end of the newest result; None unless that result is usable."""
        self._required = NEVER
        """The end of the required evidence, as of the last check."""
        self._has_floor_inputs: bool | None = None
        """None until the first result."""
        self.lacking = ""
        """Describes the required evidence that does not count; empty if all does."""
        self._returned_ns = 0
        """When the last missing evidence returned. An input that was filled before lacked it."""
        self._timer: asyncio.TimerHandle | None = None
        self._timer_ns = 0.0

    @property
    def status(self) -> CommandStatus:
        """The present value, why it is the fallback, and the age of its evidence."""
        why = (self._why and (self.lacking or self._why))[:TEXT_CHARACTERS_MAX]
        at_ns, oldest = min(self._result or NEVER, self._required).evidence
        if not math.isfinite(at_ns) or (self._result is None and not self.lacking):
            return CommandStatus(self.config.topic, self._value, why, self._fallbacks)
        age_ms = max(time.monotonic_ns() - int(at_ns), 0) // _MS
        return CommandStatus(self.config.topic, self._value, why, self._fallbacks, age_ms, oldest)

    def start(self) -> None:
        """Publish the fallback, and keep the command up to date from now on."""
        self._check_present(now_ns := time.monotonic_ns())
        self._publish(now_ns)

    def stop(self) -> None:
        """Publish the fallback, and nothing afterwards."""
        if self._timer is not None:
            self._value = self.fallback.value = self.fallback.safest
            self._why = "the device has stopped"
            self._publish(time.monotonic_ns())
            self._timer.cancel()
            self._timer = None

    def on_result(self, result: ResultEvent) -> None:
        """Publish the command for a result of the model."""
        if self._timer is None:
            return
        try:
            value = self._place_in(result.tensors).read(result)
        except OutputMismatchError as error:
            self.fall_back(str(error))
            return
        self.on_value(
            value,
            Origin(result.captured_ns, result.filled_ns, result.basis, result.model, result.inputs),
        )

    def on_value(self, value: float, result: Origin) -> None:
        """Publish the command for the number that its curve or model has given."""
        if self._timer is None:
            return
        self.origin = result
        if not math.isfinite(value):
            self.fall_back(f"{self._source}'s result is not a finite number")
            return
        # Seven digits are what float32 holds; more would publish 0.3 as 0.30000001192092896.
        value = min(max(float(f"{value:.7g}"), self._low), self._high)
        now_ns, basis = time.monotonic_ns(), result.basis
        if result.filled_ns >= self._released_ns:
            self._released_ns = -math.inf
        deadline = self._deadline_of(result, now_ns)
        now_ns = time.monotonic_ns()  # judging the evidence takes long on a busy device
        is_proven = not _has_passed(deadline, now_ns)
        # Floor inputs keep lost objects, but an old pose puts them in the wrong place.
        is_informed = basis is not None and self._requirements.of_pose(basis).at_ns > now_ns
        self.fallback.on_result(value, is_proven=is_proven, is_informed=is_informed)
        if is_proven:
            self._use(value, deadline, now_ns)
        else:
            self._lapse(deadline, now_ns)

    def on_observation(self) -> None:
        """Note that a scan or a reading has arrived, which may be the missing one. It reruns a model of the floor."""
        if self.lacking and not self._has_floor_inputs:
            self._check_present(time.monotonic_ns())

    def fall_back(self, why: str) -> None:
        """Publish the fallback for an inference without a usable number, unless it is active already."""
        self.fallback.on_failure()
        self._check_present(now_ns := time.monotonic_ns())
        if self._has_floor_inputs and now_ns - self._released_ns < self._age_max_ns:
            self.fallback.release()  # the released objects may have been the model's last inputs
        self._lapse(Deadline(-math.inf, self.lacking or why), now_ns)
        self._why = why

    def release(self) -> None:
        """End the hold that earlier results, or the start, have on the fallback."""
        self._released_ns = time.monotonic_ns()
        if self._released_ns >= self._newest_until_ns:
            self.fallback.on_failure()
        self.fallback.release()
        if self._why:
            self._publish_fallback(self._why, time.monotonic_ns())

    def _deadline_of(self, result: Origin, now_ns: int) -> Deadline:
        """Return when a result stops being usable, and note whether its evidence is lacking."""
        self._has_floor_inputs, age_ms = result.basis is not None, self.config.age_max_ms
        until_ns = min(result.captured_ns, now_ns) + self._age_max_ns
        self._newest_until_ns = until_ns
        trigger = Evidence(result.captured_ns, f"{self._source}'s input")
        own = Deadline(until_ns, f"{self._source} has given no result for {age_ms} ms", trigger)
        if _has_passed(own, now_ns):
            return Deadline(until_ns, f"{self._source}'s result came after more than {age_ms} ms")
        if result.basis is not None:
            self._note_required(self._requirements.deadline(result.basis, now_ns), now_ns)
            if self.config.safe and not self.lacking and result.filled_ns < self._heard_all_ns:
                return Deadline(
                    -math.inf, "the device has just started, and may not have heard all observers"
                )
            return min(own, self._required)
        self._check_present(now_ns)
        if self.lacking:
            return self._required
        if result.filled_ns < self._returned_ns:
            return Deadline(-math.inf, "the model has given no result since its observers returned")
        return own

    def _check_present(self, now_ns: int) -> None:
        """Check the present floor. Only a result tells for which kinds the ground must be watched."""
        required = self._requirements
        check = required.deadline if self._has_floor_inputs is False else required.of_sources
        self._note_required(check(required.present(), now_ns), now_ns)

    def _note_required(self, deadline: Deadline, now_ns: int) -> None:
        lacked, self._required = self.lacking, deadline
        self.lacking = deadline.why if _has_passed(deadline, now_ns) else ""
        if lacked and not self.lacking:
            self._returned_ns = now_ns
            if self._why == lacked:
                self._why = f"{self._source} has given no result since its observers returned"

    def _use(self, value: float, deadline: Deadline, now_ns: int) -> None:
        if self._result is None:
            self.lapses.end(now_ns)
        self._result = deadline
        if self.config.safe and not self.lapses.is_steady(now_ns):
            self._publish_fallback(UNSTEADY, now_ns)
            self._advance_timer(now_ns)
            return
        was_fallback, self._why, self._value = self._why, "", value
        self._publish(now_ns)
        if was_fallback:
            self._on_switch()

    def _lapse(self, deadline: Deadline, now_ns: int) -> None:
        if self._result is not None:
            self.lapses.begin(deadline, now_ns)
        self._result = None
        self._publish_fallback(deadline.why, now_ns)

    def _publish_fallback(self, why: str, now_ns: int) -> None:
        """Publish the fallback, unless it is active with the same value."""
        was_fallback, self._why = self._why, why
        if self._timer is None or (was_fallback and self._value == self.fallback.value):
            return
        self._value = self.fallback.value
        self._publish(now_ns)
        if not was_fallback:
            self.fallback_since_ns = now_ns
            self._fallbacks += 1
        self._on_switch()

    def _place_in(self, tensors: Sequence[TensorInfo]) -> OutputPlace:
        if self._place is None or self._place[0] is not tensors:
            self._place = tensors, find_output(self.config.output, tensors)
        return self._place[1]

    def _payload(self, value: float) -> bytes:
        return b"%s%r%s" % (self._before, value, self._after)

    def _publish(self, now_ns: int) -> None:
        left_ns = (
            FALLBACK_NS if self._why or self._result is None else int(self._result.at_ns) - now_ns
        )
        self._node.publish_leased(
            self.config.topic,
            self._payload(self._value),
            left_ns // _MS,
            self._payload(self.fallback.value),
        )
        self._published_ns = now_ns
        self._advance_timer(now_ns)
        for listener in self.on_publish:
            listener(self._value)

    def _advance_timer(self, now_ns: int) -> None:
        """Bring the timer forward. A postponed one is only set again when it fires, which is cheaper."""
        if self._timer is None or self._due_ns() < self._timer_ns:
            self._set_timer(now_ns)

    def _due_ns(self) -> float:
        repeat_ns = self._published_ns + REPEAT_NS
        if self._result is None:
            return repeat_ns
        return min(repeat_ns, self._result.at_ns, self._required.at_ns)

    def _set_timer(self, now_ns: int) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer_ns = self._due_ns()
        delay_s = max(self._timer_ns - now_ns, _MS) / 1e9
        self._timer = asyncio.get_running_loop().call_later(delay_s, self._on_timer)

    def _on_timer(self) -> None:
        now_ns = time.monotonic_ns()
        if not self._has_floor_inputs:
            self._check_present(now_ns)
        if self._result is not None and _has_passed(
            ended := min(self._result, self._required), now_ns
        ):
            self._lapse(ended, now_ns)
        if now_ns >= self._published_ns + REPEAT_NS:
            self._publish(now_ns)
        self._set_timer(now_ns)


def _has_passed(deadline: Deadline, now_ns: int) -> bool:
    """Return whether less is left than the shortest lease."""
    return deadline.at_ns - now_ns < _MS

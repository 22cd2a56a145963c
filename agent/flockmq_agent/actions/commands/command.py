"""One command: decides between the model's result and the fallback, and publishes whichever holds.

    event                                         published
    the start, the stop                           the fallback
    a result, in time, with all observers         the result within its limits
    a result that is late or no number            the fallback
    an inference without a result                 the fallback
    the result or an observer's scan grows old    the fallback, by a timer for that moment
    nothing for REPEAT_NS                         the same again, since messages at QoS 0 may be lost

Each message is leased (flockmq_broker/node/leases.py): it expires in every queue when its result does, and every device
falls back by itself if no other message follows.
"""

from __future__ import annotations

import asyncio
import math
import time
from typing import TYPE_CHECKING, Final

from flockmq_agent.actions.commands.outputs import OutputMismatchError, find_output
from flockmq_agent.contract.payloads.command import CommandStatus
from flockmq_agent.contract.payloads.problem import TEXT_CHARACTERS_MAX
from flockmq_agent.core.config.tables.commands import VALUE

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from flockmq_agent.actions.commands.observers import RequiredObservers
    from flockmq_agent.actions.commands.outputs import OutputPlace
    from flockmq_agent.core.config.tables.commands import ModelCommandConfig
    from flockmq_agent.core.interfaces.backend import TensorInfo
    from flockmq_agent.core.parts.events import ResultEvent
    from flockmq_broker.api.node import Node

__all__ = ["Command"]

REPEAT_NS: Final = 1_000_000_000
"""Longest time between two messages, and so how long a device that has just joined knows no command."""
FALLBACK_NS: Final = 2 * REPEAT_NS
"""The lease of a fallback, which outlasts its repetition."""
NO_RESULT: Final = "the model has given no result yet"
_MS: Final = 1_000_000


class Command:
    """The state of one `[[command]]`.

    Args:
        config: The command's table.
        observers: Its required observers.
        node: Publishes the messages.
        on_switch: Called when the fallback becomes active, or stops being so.
    """

    def __init__(
        self,
        config: ModelCommandConfig,
        observers: RequiredObservers,
        node: Node,
        on_switch: Callable[[], None],
    ) -> None:
        self.config = config
        self._observers = observers
        self._node = node
        self._on_switch = on_switch
        self._age_max_ns = config.age_max_ms * _MS
        self._low = -math.inf if config.min is None else config.min
        self._high = math.inf if config.max is None else config.max
        self._before, _, self._after = config.template.encode().partition(VALUE.encode())
        self.fallback_payload = self._payload(config.fallback)
        self._place: tuple[Sequence[TensorInfo], OutputPlace] | None = None
        """The outputs of the model that gave the last result, and where the number is in them."""
        self._value = config.fallback
        self._why = NO_RESULT
        self.fallback_since_ns = time.monotonic_ns()
        self._fallbacks = 0
        self._result_until_ns = self._published_ns = 0
        self.missing_observers = ""
        """Describes the required observers that do not count; empty if all do."""
        self._observed_since_ns = 0
        """When the last missing observer returned. An input that was filled before lacked what it sees."""
        self._timer: asyncio.TimerHandle | None = None
        self._timer_ns = 0.0

    @property
    def status(self) -> CommandStatus:
        """The present value, and why it is the fallback."""
        why = (self.missing_observers or self._why)[:TEXT_CHARACTERS_MAX]
        return CommandStatus(self.config.topic, self._value, why, self._fallbacks)

    def start(self) -> None:
        """Publish the fallback, and keep the command up to date from now on."""
        self._check_observers(now_ns := time.monotonic_ns())
        self._publish(now_ns)

    def stop(self) -> None:
        """Publish the fallback, and nothing afterwards."""
        if self._timer is not None:
            self._value, self._why = self.config.fallback, "the device has stopped"
            self._publish(time.monotonic_ns())
            self._timer.cancel()
            self._timer = None

    def on_result(self, result: ResultEvent) -> None:
        """Publish the command for a result of the model."""
        if self._timer is None:
            return
        now_ns = time.monotonic_ns()
        if now_ns >= self._observers.until_ns:
            self._check_observers(now_ns)
        if self.missing_observers or result.filled_ns < self._observed_since_ns:
            self.fall_back(self.missing_observers or self._why)
            return
        try:
            value = self._place_in(result.tensors).read(result)
        except OutputMismatchError as error:
            self.fall_back(str(error))
            return
        until_ns = min(result.captured_ns, now_ns) + self._age_max_ns
        if not math.isfinite(value):
            self.fall_back("the model's result is not a finite number")
        elif until_ns - now_ns < _MS:
            self.fall_back(f"the model's result came after more than {self.config.age_max_ms} ms")
        else:
            was_fallback, self._why = self._why, ""
            # Seven digits are what float32 holds; more would publish 0.3 as 0.30000001192092896.
            self._value = min(max(float(f"{value:.7g}"), self._low), self._high)
            self._result_until_ns = until_ns
            self._publish(now_ns)
            if was_fallback:
                self._on_switch()

    def on_observation(self) -> None:
        """Note that a scan or a reading has arrived, which may be that of a missing observer."""
        if self.missing_observers:
            self._check_observers(time.monotonic_ns())

    def fall_back(self, why: str) -> None:
        """Publish the fallback, unless it is active already."""
        was_fallback, self._why = self._why, why
        if not was_fallback:
            self._value, self.fallback_since_ns = self.config.fallback, time.monotonic_ns()
            self._fallbacks += 1
            self._publish(self.fallback_since_ns)
            self._on_switch()

    def _place_in(self, tensors: Sequence[TensorInfo]) -> OutputPlace:
        if self._place is None or self._place[0] is not tensors:
            self._place = tensors, find_output(self.config.output, tensors)
        return self._place[1]

    def _check_observers(self, now_ns: int) -> None:
        were_missing, self.missing_observers = self.missing_observers, self._observers.check(now_ns)
        if were_missing and not self.missing_observers:
            self._observed_since_ns = now_ns
            if self._why not in {"", NO_RESULT}:
                self._why = "the model has given no result since its observers returned"

    def _payload(self, value: float) -> bytes:
        return b"%s%r%s" % (self._before, value, self._after)

    def _publish(self, now_ns: int) -> None:
        left_ns = FALLBACK_NS if self._why else self._result_until_ns - now_ns
        self._node.publish_leased(
            self.config.topic, self._payload(self._value), left_ns // _MS, self.fallback_payload
        )
        self._published_ns = now_ns
        # A postponed timer is only set again when it fires, which is cheaper than with each result.
        if self._timer is None or self._due_ns() < self._timer_ns:
            self._set_timer(now_ns)

    def _due_ns(self) -> float:
        repeat_ns = self._published_ns + REPEAT_NS
        if self._why:
            return repeat_ns
        return min(repeat_ns, self._result_until_ns, self._observers.until_ns)

    def _set_timer(self, now_ns: int) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer_ns = self._due_ns()
        delay_s = max(self._timer_ns - now_ns, _MS) / 1e9
        self._timer = asyncio.get_running_loop().call_later(delay_s, self._on_timer)

    def _on_timer(self) -> None:
        now_ns = time.monotonic_ns()
        self._check_observers(now_ns)
        if self.missing_observers:
            self.fall_back(self.missing_observers)
        elif not self._why and self._result_until_ns - now_ns < _MS:
            self.fall_back(f"the model has given no result for {self.config.age_max_ms} ms")
        if now_ns >= self._published_ns + REPEAT_NS:
            self._publish(now_ns)
        self._set_timer(now_ns)

"""Finds the inference result behind a command of an agent that reads the results from its own aiomqtt client.

Such an agent passes only numbers to `Control.drive`, so this module watches which message it reads. An `Agent` needs
none of this, since `run` hands it each result.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import math
import threading
import time
from collections import deque
from dataclasses import dataclass
from functools import cache, cached_property
from typing import Any, Final
from weakref import WeakKeyDictionary

from rover_control.motors import BEATS
from rover_control.values import floats_in

RESULTS_MAX: Final = 1024
"""How many results are kept to find the one that a command comes from. This is 100 s at ten results a second."""


@dataclass(eq=False)
class _Result:
    """An inference result. It is opened when the agent reads its message's `payload`."""

    topic: str
    payload: bytes
    arrived_at_s: float
    serial: int = 0
    """How many results of the topic were handed out before."""
    is_opened: bool = False
    is_used: bool = False

    @cached_property
    def numbers(self) -> set[float]:
        """The floats in the model's outputs."""
        with contextlib.suppress(ValueError, TypeError, KeyError):
            return floats_in(json.loads(self.payload)["outputs"])
        return set()


class TracedResults:
    """Hands the newest result of each topic to an agent, and finds the result that a command comes from.

    A command comes from the result that its task has opened. If another task has opened it, and has passed it on
    through a variable or a queue, the command's numbers identify it. If the agent has changed those too, nothing does,
    and the command counts as coming from the result that was opened last.

    Results cannot be replaced in a queue of the agent's own. Once they are seen to wait in one, the agent gets the next
    result only after it has used the previous one, or after the timeout, since it may have skipped that one.
    """

    def __init__(self, timeout_s: float) -> None:
        self._timeout_s = timeout_s
        self._held: dict[str, tuple[Any, _Result]] = {}
        """The newest message of each topic that has not been handed out."""
        self._latest: dict[str, _Result] = {}
        """The result of each topic that was handed out last."""
        self._paced_topics: set[str] = set()
        self._opened: deque[_Result] = deque(maxlen=RESULTS_MAX)
        self._opened_by: WeakKeyDictionary[object, _Result] = WeakKeyDictionary()

    def hold(self, message: Any, arrived_at_s: float) -> None:
        """Keep a message for `hand_out`."""
        result = _Result(str(message.topic), message.payload, arrived_at_s)
        message.__class__ = _with_watched_payload(message.__class__)
        message.result, message.open = result, self._open
        self._held[result.topic] = message, result

    def hand_out(self, messages: asyncio.Queue[Any]) -> None:
        """Put the held results into aiomqtt's queue, or in place of those that are still waiting there."""
        for topic, (message, result) in tuple(self._held.items()):
            latest = self._latest.get(topic)
            if latest is not None and latest.arrived_at_s > -math.inf:
                if not latest.is_opened and not messages.empty():
                    latest.payload, latest.arrived_at_s = result.payload, result.arrived_at_s
                    del self._held[topic]
                    continue
                is_awaited = result.arrived_at_s - latest.arrived_at_s < self._timeout_s
                if topic in self._paced_topics and not latest.is_used and is_awaited:
                    continue
            with contextlib.suppress(asyncio.QueueFull):
                # The instance's own method leads to `hold`.
                type(messages).put_nowait(messages, message)
                result.serial = latest.serial + 1 if latest else 0
                self._latest[topic] = result
                del self._held[topic]

    def forget_waiting(self) -> None:
        """Drop the results that wait for the queue of an earlier connection."""
        self._held, self._latest = {}, {}

    def date(self, command: tuple[Any, ...]) -> float:
        """Return when the result of a command arrived, or the present time if the agent reads no results."""
        if not self._opened:
            return time.monotonic()
        result = self._opened_by.pop(_caller(), None) or self._find(floats_in(command))
        result.is_used = True
        latest = self._latest.get(result.topic, result)
        # One newer result may be waiting in aiomqtt's queue. Any others are in the agent's own.
        is_queued = latest.serial - result.serial > 1
        if is_queued and latest.arrived_at_s - result.arrived_at_s > self._timeout_s / BEATS:
            self._paced_topics.add(result.topic)
        return result.arrived_at_s

    def _find(self, numbers: set[float]) -> _Result:
        opened = tuple(self._opened)[::-1]
        if not any(numbers):  # an agent has its own reasons for a standstill
            return opened[0]
        return next((result for result in opened if numbers <= result.numbers), opened[0])

    def _open(self, result: _Result) -> bytes:
        if not result.is_opened:
            result.is_opened = True
            self._opened.append(result)
        self._opened_by[_caller()] = result
        return result.payload


@cache
def _with_watched_payload(message_class: Any) -> Any:
    """Return a subclass of `aiomqtt.Message` that tells `TracedResults` when its payload is read."""
    payload = property(
        lambda message: message.open(message.result),
        lambda message, value: setattr(message.result, "payload", value),
    )
    return type(message_class.__name__, (message_class,), {"payload": payload})


def _caller() -> object:
    """Return the running task, or else the thread."""
    with contextlib.suppress(RuntimeError):  # this thread has no event loop
        if task := asyncio.current_task():
            return task
    return threading.current_thread()

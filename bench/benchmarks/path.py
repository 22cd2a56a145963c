"""`path`: traces the functions that one QoS 1 message passes through from a client of A, over B, to a client of C.

All three devices run in this process, and the clients in threads of their own. While they exchange messages one by
one, the profiler of Python reports each call of a function of flockmq. Counts are those of the message with the fewest
calls, so heartbeats and other work at the same time do not count. Unlike times, they do not depend on the machine.

`files` are those that the message enters, and `changes` is how often it goes from one file to another.
`--only calls` also lists the functions in the order of their first call.
"""

from __future__ import annotations

import asyncio
import sys
import threading
from collections import Counter
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import paho.mqtt.client as paho
from paho.mqtt.enums import CallbackAPIVersion

import flockmq
from bench.common.result import BenchResult

if TYPE_CHECKING:
    from types import CodeType, FrameType

__all__ = ["run"]

MESSAGES: Final = 300
ARRIVES_WITHIN_S: Final = 10.0
_ROOT: Final = Path(flockmq.__file__).resolve().parent.parent
_OWN: Final = tuple(f"{_ROOT / name}/" for name in ("agent", "broker", "flockmq"))


class _CallCounter:
    """Notes the calls of flockmq's functions in this thread."""

    def __init__(self) -> None:
        self.calls: list[CodeType] = []
        self.changes = 0
        self._is_own: dict[CodeType, bool] = {}
        self._last = ""

    def __call__(self, frame: FrameType, event: str, _: object) -> None:
        code = frame.f_code
        if event == "call" and self._belongs(code):
            self.calls.append(code)
            self.changes += code.co_filename != self._last
            self._last = code.co_filename

    def _belongs(self, code: CodeType) -> bool:
        known = self._is_own.get(code)
        if known is None:
            name = str(Path(code.co_filename).resolve())
            known = self._is_own[code] = name.startswith(_OWN) and "<" not in name
        return known

    def take(self) -> tuple[list[CodeType], int]:
        """Return what was counted since the last call."""
        taken = self.calls, self.changes
        self.calls, self.changes = [], 0
        return taken


async def run(*, quick: bool = False, only: list[str] | None = None) -> BenchResult:
    """Send messages one by one, and count."""
    result = BenchResult("path")
    names = ("a", "b", "c")
    nodes: list[flockmq.Node] = []
    try:
        for name in names:
            near = (
                [flockmq.Neighbour(nodes[-1].device, "127.0.0.1", nodes[-1].port)] if nodes else []
            )
            nodes.append(flockmq.Node(name, port=0, neighbours=near))
            await nodes[-1].start()
        counted = await _exchange(nodes[0].port, nodes[-1].port, 10 if quick else MESSAGES)
    finally:
        for node in reversed(nodes):
            await node.stop()
    calls, changes = min(counted, key=lambda message: len(message[0]))
    result.add(
        "a message",
        files=len({code.co_filename for code in calls}),
        functions=len(set(calls)),
        calls=len(calls),
        changes=changes,
    )
    if only and "calls" in only:
        _list_calls(calls)
    return result


def _list_calls(calls: list[CodeType]) -> None:
    number = Counter(calls)
    for code in dict.fromkeys(calls):
        name = Path(code.co_filename).resolve().relative_to(_ROOT)
        sys.stdout.write(f"{number[code]:4} {name}:{code.co_firstlineno} {code.co_qualname}\n")


async def _exchange(
    first_port: int, last_port: int, messages: int
) -> list[tuple[list[CodeType], int]]:
    """Send messages from a client of one device to a client of another. Returns what was counted for each."""
    arrived, subscribed = threading.Semaphore(0), threading.Event()

    def on_subscribe(*_: Any) -> None:
        subscribed.set()

    def on_message(*_: Any) -> None:
        arrived.release()

    publisher, subscriber = (paho.Client(CallbackAPIVersion.VERSION2) for _ in range(2))
    subscriber.on_subscribe, subscriber.on_message = on_subscribe, on_message
    counted = []
    try:
        for client, port in ((publisher, first_port), (subscriber, last_port)):
            await asyncio.to_thread(client.connect, "127.0.0.1", port)
            client.loop_start()
        subscriber.subscribe("bench/path", 1)
        await asyncio.to_thread(subscribed.wait, ARRIVES_WITHIN_S)
        counter = _CallCounter()
        for number in range(messages + 1):
            counter.take()
            sys.setprofile(counter)
            sent = publisher.publish("bench/path", b"x" * 100, qos=1)
            is_there = await asyncio.to_thread(arrived.acquire, timeout=ARRIVES_WITHIN_S)
            await asyncio.to_thread(sent.wait_for_publish, ARRIVES_WITHIN_S)
            await asyncio.sleep(0.02)  # for the last acknowledgements
            sys.setprofile(None)
            if not is_there:
                raise TimeoutError(f"no message within {ARRIVES_WITHIN_S:g} s")
            if number:  # the first message takes ways of its own
                counted.append(counter.take())
    finally:
        sys.setprofile(None)
        for client in (publisher, subscriber):
            client.disconnect()
            client.loop_stop()
    return counted

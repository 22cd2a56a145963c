"""Sends the orders of a `PauseLatch` to a machine, reads the machine's state, and stores whose pause it is.

No order waits for the disk. A device that is killed before it has stored a pause leaves that pause to an operator.
"""

from __future__ import annotations

import asyncio
import time
import zlib
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Final

import msgspec

from flockmq.features.hall.commands.pause_latch import ANSWER_S, PauseLatch
from flockmq_agent.core.optional_names.commands import fill_payload
from flockmq_agent.core.problems.finding import ProblemFinding
from flockmq_agent.world.views.fields import value_at
from flockmq_broker.api.errors import PublishForbidden, Refused
from flockmq_broker.api.node import with_expiry
from flockmq_broker.api.runtime import StoredValue

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from pathlib import Path

    from flockmq_agent.core.optional_names.commands import ModelCommandConfig
    from flockmq_broker.api.node import BrokerNode
    from flockmq_broker.api.topics import Delivered

TICK_S: Final = 0.1
"""Time between two looks for an order to repeat, and for a change to store."""
COUNTER_BLOCK: Final = 1_000
"""The stored counter is at least this far ahead, so that it rises across a crash without a write for each message."""
RESUME_EXPIRY_S: Final = 1
"""A resumption expires in a queue after this time, which is the shortest that MQTT allows."""


class _Stored(msgspec.Struct, frozen=True):
    is_own: bool = False
    counter: int = 0


class Pauser:
    """The `[command.pause]` of one command.

    Args:
        command: The command's table.
        node: Publishes the orders, and delivers the machine's state.
        folder: The device's state folder.
    """

    def __init__(self, command: ModelCommandConfig, node: BrokerNode, folder: Path) -> None:
        assert command.pause is not None
        self._config, self._node = command.pause, node
        self.topic, state = command.pause.topic, command.pause.state
        path = folder / f"pause-{zlib.crc32(self.topic.encode()):08x}.json"
        self._file = StoredValue(path, _Stored, _Stored(), "an earlier pause is not resumed")
        self._counter = self._file.stored.counter
        self.latch = PauseLatch(command, is_own=self._file.stored.is_own)
        self._payloads = {
            "pause": command.pause.on,
            "resume": command.pause.off,
            "request": state.request if state else "",
        }
        self.on_report: Callable[[], None] = lambda: None
        """Called when the machine reports another state."""
        self._state_error = self._send_error = ""
        self._is_running = False
        self.will_payload = self._filled(command.pause.on)
        """The pause that neighbours publish if this device is lost."""
        if state is not None:
            node.subscribe(self._on_delivered, prefixes=(state.topic,), waits_for_disk=False)

    def on_value(self, value: float) -> None:
        """Follow a value that the command has published."""
        self._is_running = True
        self.latch.on_value(value)
        self._send()

    async def run(self) -> None:
        """Repeat unconfirmed orders, and store changes."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._keep_saving())
            while True:
                await asyncio.sleep(TICK_S)
                self._send()

    async def stop(self) -> None:
        """Send the last pause, and store whose it is. The command must have stopped."""
        if self._is_running:
            self._send(is_last=True)
            self._is_running = False
            await self._save()

    def problems(self) -> Iterator[ProblemFinding]:
        """Yield the most urgent problem, if there is one."""
        latch, state = self.latch, self._config.state
        do = "check the machine, its connection, and [command.pause]"
        if error := self._send_error or self._state_error:
            what, why = "may not follow its command", error
        elif state and latch.reported is None:
            what, why = "has an unknown state", f"no message has arrived on {state.topic}"
        elif state and latch.is_unconfirmed:
            what = "does not pause" if latch.is_wanted else "does not resume"
            why = f"{state.topic} has not confirmed the request"
        elif latch.is_doubtful and not latch.is_wanted:
            what, why = "stays paused", "somebody else may have paused it before this device did"
            do = "resume it by hand; state.request in [command.pause] lets the device ask first"
        elif self._file.problem:
            what, why = "may stay paused after a restart of this device", self._file.problem
            do = "check the disk of the state folder before you restart this device"
        else:
            return
        yield ProblemFinding(
            "command",
            f"the machine at {self.topic} {what}",
            why,
            do,
            about=self.topic,
            after_s=ANSWER_S,
        )

    def _on_delivered(self, batch: list[Delivered]) -> None:
        state = self._config.state
        assert state is not None
        for message in batch:
            if message.topic != state.topic or message.rebuild:
                continue
            try:
                content = msgspec.json.decode(message.payload)
                absent = False if state.optional and isinstance(content, dict) else None
                is_paused = value_at(content, state.field, absent)
            except (msgspec.DecodeError, UnicodeDecodeError, RecursionError):
                is_paused = None
            if isinstance(is_paused, bool):
                self._state_error = ""
                is_news = is_paused != self.latch.reported
                self.latch.on_state(is_paused=is_paused)
                self._send()
                if is_news:
                    self.on_report()
            else:
                self.latch.on_unreadable_state()
                field = state.field or "the payload"
                self._state_error = f"{field} on {state.topic} is neither true nor false"

    def _send(self, *, is_last: bool = False) -> None:
        if not self._is_running:
            return
        for order in self.latch.orders(time.monotonic(), is_last=is_last):
            if not (template := self._payloads[order]):
                continue
            properties = with_expiry(RESUME_EXPIRY_S) if order == "resume" else b""
            try:
                self._node.publish_nowait(self.topic, self._filled(template), properties=properties)
                self._send_error = ""
            except (PublishForbidden, Refused) as error:
                self._send_error = f"a request to pause or resume was not published: {error}"

    def _filled(self, template: str) -> bytes:
        self._counter += 1
        now = datetime.now(UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")
        return fill_payload(template, self._counter, now).encode()

    async def _keep_saving(self) -> None:
        while True:
            is_stored = await self._save()
            await asyncio.sleep(TICK_S if is_stored else ANSWER_S)

    async def _save(self) -> bool:
        counter = (self._counter // COUNTER_BLOCK + 2) * COUNTER_BLOCK
        return await self._file.save(_Stored(self.latch.is_own, counter))

"""`flockmq trace`: asks all devices how they deliver the messages on a topic.

The queries are calls made in the name of the connected device. Its retained statuses list the devices of the mesh, and
each answer names the answering device's neighbours, so brokers without an agent are queried too. If a device does not
answer, its neighbours' answers show whether it is up.
"""

from __future__ import annotations

import secrets
import time
from contextlib import suppress
from typing import TYPE_CHECKING, Final

import msgspec

from flockmq.cli.commands.trace.trace_text import DeviceTraceResult, TraceState, lines_of
from flockmq.cli.connection.connect import LIMITED_HINT, connect
from flockmq.cli.output.progress import waiting
from flockmq.cli.output.text import print_json, print_line
from flockmq_agent.contract.errors import NoDevice, NotAcceptedError
from flockmq_agent.contract.messages import PayloadInvalid, Status, decode
from flockmq_broker.api.mqtt import FAILURE
from flockmq_broker.api.node import (
    DEVICE_TOPIC,
    Introduction,
    TraceAnswer,
    TraceRequest,
)
from flockmq_broker.api.runtime import time_limit
from flockmq_broker.api.topics import CALL, SERVICE, call_topic, parse

if TYPE_CHECKING:
    from flockmq.cli.connection.connect import Target
    from flockmq.cli.connection.device_client import DeviceClient, Message

WAIT_S: Final = 10.0
"""Timeout for the connected device to identify itself."""
ANSWER_S: Final = 3.0
"""Timeout for the next answer: several round trips through a large fleet."""
STATUSES: Final = "flock/v1/+/status/+"


class _Reply(msgspec.Struct):
    result: TraceAnswer | None = None
    error: dict[str, str] = {}


async def trace(target: Target, topic: str, *, as_json: bool) -> None:
    """Print which subscribers get the messages on a topic, and why others do not.

    Raises:
        NoDevice: No device answers.
        NotAcceptedError: The device does not allow this client to query other devices.
    """
    async with connect(target) as client:
        tracer = _Tracer(client, topic)
        with waiting(f"asking the devices about {topic}"):
            if not await tracer.introduce():
                raise NoDevice(
                    f"the broker on {target} does not answer as a device; choose one started by `flockmq run` with "
                    f"--host and --port{LIMITED_HINT}"
                )
            results = await tracer.ask_all()
    if as_json:
        print_json({"topic": topic, "devices": results})
    else:
        for line in lines_of(topic, results, time.time_ns() // 1_000_000):
            print_line(line)


class _Tracer:
    """Sends the trace query to all devices of one mesh, and collects the answers."""

    def __init__(self, client: DeviceClient, topic: str) -> None:
        self._client = client
        self._question = msgspec.json.encode(TraceRequest(topic))
        self._device = self._site = ""
        """Id and site of the connected device."""
        self._sites: dict[str, str] = {}
        """The site in each device's topics, by device."""
        self._results: dict[str, DeviceTraceResult] = {}
        self._calls: dict[str, tuple[str, float]] = {}
        """Unanswered calls by id: the queried device, and the time of the query."""

    async def introduce(self) -> bool:
        """Learn the connected device's id and the list of devices. Return False if the broker is not a device."""
        await self._client.subscribe(STATUSES, DEVICE_TOPIC)
        with suppress(TimeoutError, ValueError):
            async with time_limit(WAIT_S):
                async for message in self._client.messages:
                    if message.topic == DEVICE_TOPIC:
                        own = msgspec.json.decode(message.payload, type=Introduction)
                        self._device, self._site = own.device, own.site
                        return True
                    self._on_status(message)
        return False

    async def ask_all(self) -> list[DeviceTraceResult]:
        """Query all devices, and return a result for each, the connected device first."""
        await self._client.subscribe(f"flock/v1/+/reply/{self._device}/+/+")
        await self._ask(self._device)
        for device in [
            device for device in self._results if self._results[device].state is TraceState.SILENT
        ]:
            await self._ask(device)
        with suppress(TimeoutError):
            while self._calls:
                async with time_limit(ANSWER_S):
                    message = await anext(self._client.messages)
                await self._on_message(message)
        if self._results[self._device].answer is None:
            await self._check_rights()
        self._explain_silence()
        others = sorted(self._results.keys() - {self._device})
        return [self._results[device] for device in (self._device, *others)]

    async def _ask(self, device: str) -> None:
        if any(device == asked for asked, _ in self._calls.values()):
            return
        self._results.setdefault(device, DeviceTraceResult(device))
        call = f"{CALL}{secrets.token_hex(8)}"
        self._calls[call] = device, time.monotonic()
        # Use QoS 0: a device with a full disk acknowledges nothing, but still answers.
        await self._client.send(self._topic(device, call), self._question, 0, retained=False)

    def _topic(self, device: str, call: str) -> str:
        site = self._sites.get(device, self._site)
        return call_topic(site=site, to=device, service=SERVICE, sender=self._device, call=call)

    def _on_status(self, message: Message) -> None:
        names = parse(message.topic)
        try:
            status = decode("status", message.payload)
        except PayloadInvalid:
            return
        if isinstance(status, Status) and names:
            device = names["device"]
            previous = self._results.get(device)
            if previous is not None and (previous.since_ms or 0) > status.at_ms:
                return  # the device's status at its former site
            self._sites[device] = names["site"]
            state = TraceState.SILENT if status.state == "up" else TraceState(status.state)
            self._results[device] = DeviceTraceResult(device, state, since_ms=status.at_ms)

    async def _on_message(self, message: Message) -> None:
        device, asked_s = self._calls.pop(parse(message.topic).get("id", ""), ("", 0.0))
        if not device:
            return
        try:
            reply = msgspec.json.decode(message.payload, type=_Reply)
        except (ValueError, RecursionError):  # msgspec's errors are ValueErrors
            return
        result = self._results[device]
        if reply.result is None:
            result.state = TraceState.UNSUPPORTED
            return
        result.state, result.answer = TraceState.ANSWERED, reply.result
        elapsed_ms = (time.monotonic() - asked_s) * 1000 - reply.result.took_ms
        result.ms = round(max(0.0, elapsed_ms / 2), 1)
        for neighbour in reply.result.links:
            if neighbour not in self._results or self._results[neighbour].state in {
                TraceState.DOWN,
                TraceState.LOST,
            }:
                await self._ask(neighbour)

    async def _check_rights(self) -> None:
        """Raise `NotAcceptedError` if the connected device does not allow this client to send queries."""
        topic = self._topic(self._device, f"{CALL}{secrets.token_hex(8)}")
        with suppress(NoDevice):
            code = await self._client.send(
                topic, self._question, 1, retained=False, timeout_s=ANSWER_S
            )
            if code >= FAILURE:
                raise NotAcceptedError(
                    f"{self._device} lets only operators and its own programs trace messages, provided that no plugin "
                    "or ACL limits their topics; use an operator's --identity"
                )

    def _explain_silence(self) -> None:
        """Classify the devices that did not answer: either they are up, or they are unreachable."""
        answers = [result.answer for result in self._results.values() if result.answer is not None]
        reachable = {self._device, *(name for answer in answers for name in answer.links)}
        for device, why in (pair for answer in answers for pair in answer.not_linked.items()):
            if device not in reachable:
                self._results.setdefault(device, DeviceTraceResult(device)).why = why
        for result in self._results.values():
            if result.state is TraceState.SILENT and (result.device in reachable or not answers):
                result.state = TraceState.UNSUPPORTED

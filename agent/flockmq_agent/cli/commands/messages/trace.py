"""`flockmq trace`: asks all devices what they do with messages on a topic.

The questions are calls in the name of the connected device. It lists the devices of its mesh, and each answer names the
neighbours of a device, so brokers without an agent are asked, too. Devices of releases before 0.4.0 do not answer;
their neighbours tell whether they are there.
"""

from __future__ import annotations

import asyncio
import secrets
import time
from contextlib import suppress
from typing import TYPE_CHECKING, Final

import msgspec

from flockmq_agent.cli.commands.messages.trace_text import Found, State, lines_of
from flockmq_agent.cli.connection.connect import connect
from flockmq_agent.cli.output.progress import waiting
from flockmq_agent.cli.output.text import print_json, print_line
from flockmq_agent.contract.errors import NoDevice, NotAccepted
from flockmq_agent.contract.messages import PayloadInvalid, Status, decode
from flockmq_broker.mqtt.reason_texts import FAILURE
from flockmq_broker.node.tracing.answer import Answer  # noqa: TC001 - msgspec reads it
from flockmq_broker.services.discovery.introduction import DEVICE_TOPIC, Introduction
from flockmq_broker.services.tracing import Question
from flockmq_broker.topics.contract import parse
from flockmq_broker.topics.topic_names import call_topic
from flockmq_broker.topics.trace_messages import CALL, SERVICE

if TYPE_CHECKING:
    from flockmq_agent.cli.connection.connect import Target
    from flockmq_agent.cli.connection.device_client import DeviceClient, Message

__all__ = ["trace"]

WAIT_S: Final = 10.0
"""Time for the connected device to say who it is."""
ANSWER_S: Final = 3.0
"""How long to wait for the next answer: several round trips through a large fleet."""
STATUSES: Final = "flock/v1/+/status/+"


class _Reply(msgspec.Struct):
    result: Answer | None = None
    error: dict[str, str] = {}


async def trace(target: Target, topic: str, *, as_json: bool) -> None:
    """Print who gets the messages on a topic, and why somebody does not.

    Raises:
        NoDevice: No device answers there.
        NotAccepted: The device does not let this client ask others.
    """
    async with connect(target) as client:
        asking = _Asking(client, topic)
        with waiting(f"asking the devices about {topic}"):
            if not await asking.introduce():
                raise NoDevice(
                    f"the broker on {target} is no device; choose one started by `flockmq run` with --host and --port"
                )
            found = await asking.ask_all()
    if as_json:
        print_json({"topic": topic, "devices": found})
    else:
        for line in lines_of(topic, found, time.time_ns() // 1_000_000):
            print_line(line)


class _Asking:
    """Asks the devices of one mesh."""

    def __init__(self, client: DeviceClient, topic: str) -> None:
        self._client = client
        self._question = msgspec.json.encode(Question(topic))
        self._device = self._site = ""
        """Those of the connected device."""
        self._sites: dict[str, str] = {}
        """By device: the site in its topics."""
        self._found: dict[str, Found] = {}
        self._calls: dict[str, tuple[str, float]] = {}
        """By id of a call without an answer: the device, and when it was asked."""

    async def introduce(self) -> bool:
        """Learn which devices there are. Return False if the broker belongs to none."""
        await self._client.subscribe(STATUSES, DEVICE_TOPIC)
        with suppress(TimeoutError, ValueError):
            async with asyncio.timeout(WAIT_S):
                async for message in self._client.messages:
                    if message.topic == DEVICE_TOPIC:
                        own = msgspec.json.decode(message.payload, type=Introduction)
                        self._device, self._site = own.device, own.site
                        return True
                    self._on_status(message)
        return False

    async def ask_all(self) -> list[Found]:
        """Return what each device says, the connected one first."""
        await self._client.subscribe(f"flock/v1/+/reply/{self._device}/+/+")
        await self._ask(self._device)
        for device in [each for each in self._found if self._found[each].state is State.SILENT]:
            await self._ask(device)
        with suppress(TimeoutError):
            while self._calls:
                async with asyncio.timeout(ANSWER_S):
                    message = await anext(self._client.messages)
                await self._on_message(message)
        if self._found[self._device].answer is None:
            await self._check_rights()
        self._explain_silence()
        others = sorted(self._found.keys() - {self._device})
        return [self._found[each] for each in (self._device, *others)]

    async def _ask(self, device: str) -> None:
        if any(device == asked for asked, _ in self._calls.values()):
            return
        self._found.setdefault(device, Found(device))
        call = f"{CALL}{secrets.token_hex(8)}"
        self._calls[call] = device, time.monotonic()
        # At QoS 0, since a device with a full disk acknowledges nothing, but answers.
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
            self._sites[device] = names["site"]
            state = State.SILENT if status.state == "up" else State(status.state)
            self._found[device] = Found(device, state, since_ms=status.at_ms)

    async def _on_message(self, message: Message) -> None:
        device, asked_s = self._calls.pop(parse(message.topic).get("id", ""), ("", 0.0))
        if not device:
            return
        try:
            reply = msgspec.json.decode(message.payload, type=_Reply)
        except (ValueError, RecursionError):  # msgspec's errors are ValueErrors
            return
        found = self._found[device]
        if reply.result is None:
            found.state = State.UNKNOWING
            return
        found.state, found.answer = State.ANSWERED, reply.result
        passed_ms = (time.monotonic() - asked_s) * 1000 - reply.result.took_ms
        found.ms = round(max(0.0, passed_ms / 2), 1)
        for neighbour in reply.result.links:
            if neighbour not in self._found or self._found[neighbour].state in {
                State.DOWN,
                State.LOST,
            }:
                await self._ask(neighbour)

    async def _check_rights(self) -> None:
        """Raise `NotAccepted` if the connected device lets this client ask nobody."""
        topic = self._topic(self._device, f"{CALL}{secrets.token_hex(8)}")
        with suppress(NoDevice):
            code = await self._client.send(
                topic, self._question, 1, retained=False, timeout_s=ANSWER_S
            )
            if code >= FAILURE:
                raise NotAccepted(
                    f"{self._device} lets only operators and its own programs trace messages; add --user or --identity"
                )

    def _explain_silence(self) -> None:
        """Tell devices of earlier releases from those that cannot be reached."""
        answers = [each.answer for each in self._found.values() if each.answer is not None]
        there = {self._device, *(name for answer in answers for name in answer.links)}
        for device, why in (each for answer in answers for each in answer.not_linked.items()):
            if device not in there:
                self._found.setdefault(device, Found(device)).why = why
        for found in self._found.values():
            if found.state is State.SILENT and (found.device in there or not answers):
                found.state = State.UNKNOWING

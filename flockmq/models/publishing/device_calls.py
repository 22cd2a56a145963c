"""Calls services of devices on behalf of an operator, and finds devices that can store a model.

Calls are sent through the connected device, and in its name. A version's files are uploaded to that device if it tracks
the model. If it does not, or refuses the files, other running devices that serve models are tried, starting with those
that have published a status of this model. All candidates are probed at once, so devices that do not answer cost
PROBE_S altogether.
"""

from __future__ import annotations

import secrets
from contextlib import suppress
from typing import TYPE_CHECKING, Final, TypeVar

import msgspec

from flockmq_agent.contract.errors import NoDevice
from flockmq_agent.contract.members import members_in
from flockmq_agent.contract.messages import PayloadInvalid, decode
from flockmq_agent.contract.text.printable import printable
from flockmq_agent.models.transfer.chunks import SERVICE as CHUNKS
from flockmq_agent.models.transfer.chunks import ChunkQuery, encode_bitmap
from flockmq_broker.api.runtime import time_limit
from flockmq_broker.api.topics import call_topic, classify, parse

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

    from flockmq_agent.core.signed_documents.access import Connection, FleetAccess
    from flockmq_agent.core.signed_documents.retained import FleetSnapshot
    from flockmq_agent.models.file_digests import FileDigests

_T = TypeVar("_T")

ANSWER_S: Final = 10.0
"""Time after which a call from an MQTT client expires."""
PROBE_S: Final = 2.0
"""Time for all probed devices to answer: several round trips through a large fleet."""
PROBED_MAX: Final = 64
"""Maximum number of devices probed at once: as many as the calls that a device serves at once."""
RECEIVERS_MAX: Final = 8
"""Maximum number of devices tried in turn as the receiver of an upload. The value is an estimate, not measured."""


class NoServiceError(NoDevice):
    """A device does not have the service that was called."""


class _CallReply(msgspec.Struct):
    result: msgspec.Raw = msgspec.Raw(b"null")
    error: dict[str, str] = {}


class DeviceCalls:
    """Calls services of devices through one MQTT connection.

    Args:
        client: The connection.
        access: The connected device, for messages and progress.
        fleet: The retained values of that device.
        failure: What it says about a device that its service fails.
    """

    def __init__(
        self,
        client: Connection,
        access: FleetAccess,
        fleet: FleetSnapshot,
        failure: str = "cannot store models",
    ) -> None:
        self._failure = failure
        self._client = client
        self._access = access
        self.fleet = fleet

    async def subscribe(self) -> None:
        """Subscribe to replies; required before the first call."""
        topic = f"flock/v1/{self.fleet.site}/reply/{self.fleet.device}/+/+"
        await self._client.subscribe(topic)

    async def call(self, to: str, service: str, payload: bytes, answer_type: type[_T]) -> _T:
        """Call a service of a device, and return its answer.

        Raises:
            NoDevice: There is no answer, an error, or an invalid answer.
        """
        call = await self._send(to, service, payload)
        try:
            async with time_limit(ANSWER_S):
                async for message in self._client.messages:
                    if parse(message.topic).get("id") == call:
                        return _decode_reply(to, message.payload, answer_type, self._failure)
        except TimeoutError:
            pass
        raise NoDevice(
            f"{to} does not answer through {self._access}; check that the identity is an operator's, or connect to "
            "another device"
        )

    async def find_receivers(self, name: str, content: FileDigests) -> AsyncIterator[str]:
        """Yield the devices that may store a model's files, the best first.

        Other devices are probed only if the first one does not store the files.

        Raises:
            NoDevice: There is none.
        """
        fleet = self.fleet
        if name in fleet.follows:
            yield fleet.device
        followers = devices_with(fleet, "model-status", name)
        others = sorted(devices_with(fleet, "status") - {fleet.device})
        others.sort(key=lambda device: device not in followers)
        question = ChunkQuery(content.sha256, content.chunk_bytes, encode_bitmap(0, content.count))
        answered = await self._probe(others[:PROBED_MAX], msgspec.json.encode(question))
        if not answered and name not in fleet.follows:
            raise NoDevice(
                f"{fleet.device} is not configured for {name}, and no other device with a model answers; check that "
                "the identity is an operator's, or configure a device with a [model] of that name, or that shares it"
            )
        for device in [other for other in others if other in answered][:RECEIVERS_MAX]:
            yield device

    async def _probe(self, devices: list[str], question: bytes) -> set[str]:
        """Return the devices that serve model files."""
        calls = {await self._send(device, CHUNKS, question): device for device in devices}
        answered: set[str] = set()
        what = "looking for a device that stores models"
        with suppress(TimeoutError), self._access.progress(lambda: (what, None)):
            async with time_limit(PROBE_S):
                while calls:
                    message = await anext(self._client.messages)
                    device = calls.pop(parse(message.topic).get("id", ""), None)
                    if device is not None and _is_result(message.payload):
                        answered.add(device)
        return answered

    async def _send(self, to: str, service: str, payload: bytes) -> str:
        """Send a call and return its id."""
        call = f"cli-{secrets.token_hex(8)}"
        fleet = self.fleet
        topic = call_topic(site=fleet.site, to=to, service=service, sender=fleet.device, call=call)
        await self._client.publish(topic, payload, timeout_s=ANSWER_S)
        return call


def devices_with(fleet: FleetSnapshot, kind: str, name: str | None = None) -> set[str]:
    """Return the devices with a retained value of this kind; for `status`, the members that are up."""
    if kind == "status":
        return {name for name, member in members_in(fleet.retained).items() if member.state == "up"}
    devices = set()
    for topic, payload in fleet.retained.items():
        ids = parse(topic)
        if classify(topic).name != kind or (name is not None and ids.get("name") != name):
            continue
        try:
            decode(kind, payload)
        except PayloadInvalid:
            continue
        devices.add(ids["device"])
    return devices


def _is_result(payload: bytes) -> bool:
    """Return whether a reply is valid and not an error."""
    try:
        return not msgspec.json.decode(payload, type=_CallReply).error
    except (ValueError, RecursionError):  # msgspec's errors are ValueErrors
        return False


def _decode_reply(device: str, payload: bytes, answer_type: type[_T], failure: str) -> _T:
    try:
        reply = msgspec.json.decode(payload, type=_CallReply)
        if reply.error:
            reason = printable(reply.error.get("text", ""))
            kind = NoServiceError if reply.error.get("kind") == "no-service" else NoDevice
            raise kind(f"{device} {failure}: {reason}")
        return msgspec.json.decode(reply.result, type=answer_type)
    except (ValueError, RecursionError) as error:  # msgspec's errors are ValueErrors
        raise NoDevice(f"{device} sent an invalid answer: {error}") from None

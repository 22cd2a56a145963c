"""Reads and publishes retained values of the fleet, through any running device.

To know that a topic has no value, a command subscribes to the device's own report last. The report always exists, and
retained values of earlier subscriptions arrive before it.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import TYPE_CHECKING, Final, NamedTuple

import msgspec

from flockmq_agent.contract.errors import NoDevice
from flockmq_agent.contract.local_topics import STATUS_TOPIC
from flockmq_agent.contract.pending_change import PendingChange
from flockmq_agent.core.interfaces.commissioning import STOP_SETTING
from flockmq_broker.api.runtime import time_limit
from flockmq_broker.api.topics import classify, is_of_other_site, parse

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from flockmq_agent.core.signed_documents.access import Connection, FleetAccess

WAIT_S: Final = 10.0
"""Timeout for a device's answer. A device publishes its report every second, and accepts a publish within a round trip
unless it is very busy."""
IN_FLIGHT_MAX: Final = 100
"""Maximum number of unacknowledged publishes. 300 sites need 11,000 messages, and the broker may be 30 ms away."""
CONFLICT_S: Final = 0.5
"""How long to watch for a concurrently published value. Messages cross a mesh in less time."""


class FleetSnapshot(NamedTuple):
    """Retained values of a fleet, as one device has them."""

    site: str
    device: str
    """The device that was asked."""
    retained: dict[str, bytes]
    """Payloads by topic, without those of other sites."""
    follows: frozenset[str] = frozenset()
    """The models that this device tracks."""
    other_sites: tuple[tuple[str, bytes], ...] = ()
    """Topic and payload of the other sites' values, such as those from before a change of site."""
    model_inputs: Mapping[str, tuple[str, ...]] = {}
    """The keys of the device's `[model.inputs]`, under the name of its model."""

    @property
    def of_all_sites(self) -> dict[str, bytes]:
        """The values of all sites, which a `Signer` needs because operators' keys belong to the whole fleet."""
        return dict(self.other_sites) | self.retained


class _Report(msgspec.Struct):
    site: str
    device: str
    follows: str | None = None
    shares: tuple[str, ...] = ()
    detectors: tuple[str, ...] = ()
    model_inputs: tuple[str, ...] = ()


async def fetch_retained(access: FleetAccess, filters: Sequence[str]) -> FleetSnapshot:
    """Return the retained values on flockmq's topics that match these filters.

    Raises:
        NoDevice: No device answers.
    """
    values: dict[str, bytes] = {}
    async with access.connect() as client:
        # The requests are sent in this order, and share one round trip.
        await asyncio.gather(*map(client.subscribe, (*filters, STATUS_TOPIC)))
        # msgspec's errors are ValueErrors.
        with (
            suppress(TimeoutError, ValueError, RecursionError),
            access.progress(lambda: (f"waiting for the report of {access}", None)),
        ):
            async with time_limit(WAIT_S):
                async for message in client.messages:
                    if message.topic == STATUS_TOPIC:
                        report = msgspec.json.decode(message.payload, type=_Report)
                        return _snapshot(report, values)
                    if message.payload and (parse(message.topic) or message.topic in filters):
                        values[message.topic] = message.payload
    raise NoDevice(
        f"the broker on {access} has published no report of a flockmq device within {WAIT_S:.0f} s; choose a device "
        "started by `flockmq run` with --host and --port, since `flockmq broker` has no models"
    )


def _snapshot(report: _Report, values: dict[str, bytes]) -> FleetSnapshot:
    own = {at: payload for at, payload in values.items() if not is_of_other_site(at, report.site)}
    others = tuple((at, payload) for at, payload in values.items() if at not in own)
    follows = frozenset(filter(None, (report.follows, *report.shares, *report.detectors)))
    inputs = {report.follows: report.model_inputs} if report.follows else {}
    return FleetSnapshot(report.site, report.device, own, follows, others, inputs)


async def retain(client: Connection, values: Sequence[tuple[str, bytes]]) -> None:
    """Publish (topic, payload) pairs as retained values, IN_FLIGHT_MAX at a time.

    A swarm's stop goes first. So an interrupted command cannot announce a new key and leave the stop under the old one.
    """
    values = sorted(values, key=lambda pair: not pair[0].endswith(f"/{STOP_SETTING}"))
    for at in range(0, len(values), IN_FLIGHT_MAX):
        some = values[at : at + IN_FLIGHT_MAX]
        await asyncio.gather(*(client.publish(*pair, retained=True) for pair in some))


async def publish_retained(
    access: FleetAccess,
    topic: str,
    payload: bytes,
    what: str = "version",
    further: Sequence[tuple[str, bytes]] = (),
    *,
    watches: bool = True,
) -> list[bytes]:
    """Publish a retained value, and wait until the device has it.

    Args:
        access: Connects to the fleet.
        topic: The topic.
        payload: The value.
        what: The word for the value in the error message.
        further: Topics and values to retain with it.
        watches: Whether to watch for a concurrent value for CONFLICT_S. A caller that then waits until every device
            confirms its value learns of one anyway.

    Returns:
        Other values seen on the topic, just before or after.

    Raises:
        OutcomeUnknown: The value was sent, but the device has not confirmed it.
        NoDevice: The device cannot be reached, or has refused the value.
    """
    values = [(topic, payload), *further]
    others: list[bytes] = []
    accepted = False
    command = "model status" if classify(topic).name == "model" else "setting show"
    with PendingChange(f"the {what}", f"check with `flockmq {command}`") as change:
        async with access.connect() as client:
            await client.subscribe(topic)
            change.is_sent = True
            await retain(client, values)
            with suppress(TimeoutError):
                async with time_limit(WAIT_S) as limit:
                    async for message in client.messages:
                        if message.payload != payload:
                            others.append(message.payload)
                        elif not watches:
                            return others
                        elif not accepted:
                            accepted = True
                            limit.reschedule(asyncio.get_running_loop().time() + CONFLICT_S)
        if accepted:
            return others
        # Silence is a refusal only if the device still answers, and lacks the value. It may have frozen instead.
        fleet = await fetch_retained(access, [at for at, value in values if value == payload])
    if payload in fleet.retained.values():
        return others
    hint = "" if access.identity else "a fleet with certificates needs an operator's --identity; "
    raise NoDevice(
        f"the device on {access} refused the {what}; {hint}`flockmq status` of that device shows the reason"
    )

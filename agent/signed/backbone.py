"""Reads and publishes what operators sign, at the broker where sites meet.

Several operators may publish the same at once. The value with the highest counter counts, and each has the same counter
for all its sites (`next_counter`), so all sites end on the value of one operator. But the broker keeps what came last.
So whoever published after a newer value puts that back, also for sites that are away (`publish_newest`).

Mosquitto keeps its values in memory, and forgets the newest ones if it is killed. `save` prevents that.

Only counters that an operator has signed are believed: a gateway may write anything for its own site.
"""

from __future__ import annotations

import asyncio
import os
import re
from secrets import randbelow
from typing import TYPE_CHECKING, Final

from flockmq.agent.errors import NoDevice
from flockmq.broker.identity.folder import AUTHORITY_FILE
from flockmq.broker.identity.pem import read_authority
from flockmq.broker.runtime.wall_clock import wall_ms
from flockmq.broker.signing.model_envelope import SignatureInvalid
from flockmq.broker.signing.model_key import read_operator
from flockmq.broker.signing.model_signature import verify_manifest

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence
    from pathlib import Path

    from flockmq.agent.signed.access import Connection, FleetAccess, Message

__all__ = [
    "AT_ONCE",
    "SAVED_AFTER",
    "SUMMARIES",
    "Signatures",
    "choose_sites",
    "next_counter",
    "publish_newest",
    "retained_at_backbone",
    "save",
]

_ASKING: Final = "flock/v1/all/asking"
SUMMARIES: Final = "flock/v1/+/summary"
"""What `choose_sites` needs."""
WAIT_S: Final = 10.0
ATTEMPTS: Final = 8
"""How often values are published. A second time is for another operator who published at the same time. Guess."""
AT_ONCE: Final = 100
"""Messages that wait for the broker's answer: 300 sites have 11,000, and a broker may be 30 ms away."""
SAVED_AFTER: Final = 300
"""Changes after which Mosquitto writes everything to its disk (`flockmq fleet backbone`): 300 sites make as many in a
minute."""
_SAVED: Final = "flock/v1/all/saved"
SPREAD: Final = 1_000_000
"""Range of the random part of a counter: a second."""


def choose_sites(
    access: FleetAccess, retained: Mapping[str, bytes], sites: Sequence[str]
) -> tuple[list[str], set[str]]:
    """Return the chosen sites, and all that are known.

    Raises:
        NoDevice: One of them is not known at this broker.
    """
    known = {topic.split("/")[2] for topic in retained if topic.endswith("/summary")}
    chosen = sorted(known) if "all" in sites else list(dict.fromkeys(sites))
    unknown = [site for site in chosen if site not in known]
    if unknown or not chosen:
        raise NoDevice(
            f"the broker on {access} knows no site {', '.join(unknown) or 'at all'}; known are: "
            f"{', '.join(sorted(known)) or 'none'}"
        )
    return chosen, known


def next_counter(current: int) -> int:
    """Return the counter for what an operator publishes now in one or more sites.

    It has the microseconds since 1970, and so exceeds what a site has counted itself, which the backbone does not know.
    The random part lets two operators never have the same one, also if a clock was wrong.
    """
    return max(current, wall_ms() * 1_000) + 1 + randbelow(SPREAD)


class Signatures:
    """Tells which values at the broker an operator of the fleet has signed.

    Args:
        identity: Identity folder of an operator.

    Raises:
        IdentityUnusable: It is not an operator's, or not valid now. The broker would only hang up.
        SecretUnusable: Other users of this machine may read the key.
    """

    def __init__(self, identity: Path) -> None:
        certificate, _, _ = read_operator(identity, wall_ms())
        self._fleet = certificate.identity.fleet
        self._authority = read_authority(identity / AUTHORITY_FILE)

    def counter(self, topic: str, payload: bytes) -> int:
        """Return the counter of a value; 0 if nobody has signed it for this topic."""
        try:
            return verify_manifest(payload, topic, self._fleet, self._authority).head.counter
        except SignatureInvalid:
            return 0


async def retained_at_backbone(client: Connection, *filters: str) -> dict[str, bytes]:
    """Return what the broker has retained on these topics.

    Raises:
        NoDevice: It does not answer as Mosquitto does.
    """
    return {message.topic: message.payload for message in await _heard(client, *filters)}


async def publish_newest(
    client: Connection, values: Mapping[str, bytes], signatures: Signatures
) -> dict[str, bytes]:
    """Publish signed values, and return those that count: another operator may have published newer ones.

    Args:
        client: Subscribed to the topics since before it read the current counters.
        values: By topic; the same topic in each site.
        signatures: Check them.

    Raises:
        NoDevice: The broker does not keep them.
    """
    newest, missing, counter = dict(values), dict(values), signatures.counter
    filters = {re.sub(r"^flock/v1/[^/]+/", "flock/v1/+/", topic) for topic in values}
    for _ in range(ATTEMPTS):
        for topic, payload in missing.items():
            await client.publish(topic, payload, retained=True)
        kept = {}
        for message in await _heard(client, *filters):
            topic, payload = message.topic, message.payload
            kept[topic] = payload
            known = newest.get(topic, payload)
            if payload != known and counter(topic, payload) > counter(topic, known):
                newest[topic] = payload
        missing = {topic: each for topic, each in newest.items() if kept.get(topic) != each}
        if not missing:
            await save(client)
            return newest
    raise NoDevice(
        f"the broker does not keep what an operator publishes on {next(iter(missing))}; see its access rules"
    )


async def save(client: Connection) -> None:
    """Let Mosquitto write all values to its disk, and wait for that.

    MQTT knows no command for it, so this makes as many changes as Mosquitto waits for.
    """
    for _ in range(0, SAVED_AFTER, AT_ONCE):
        changes = (client.publish(_SAVED, b"{}", retained=True) for _ in range(AT_ONCE))
        await asyncio.gather(*changes)
    await _heard(client)  # it answers after it has written


async def _heard(client: Connection, *filters: str) -> list[Message]:
    """Subscribe, and return all messages until the broker has sent what it has retained."""
    for topic_filter in (*filters, _ASKING):
        await client.subscribe(topic_filter)
    asked = os.urandom(8).hex().encode()
    await client.publish(_ASKING, asked)  # returns behind the retained values
    found: list[Message] = []
    try:
        async with asyncio.timeout(WAIT_S):
            async for message in client.messages:
                if message.payload == asked:
                    break
                found.append(message)
    except TimeoutError:
        raise NoDevice(
            "the broker does not return what an operator publishes; see its access rules"
        ) from None
    return found

"""Reads and publishes what operators sign, at the broker where sites meet.

Several operators may publish the same at once. The value with the highest counter counts, and each has the same counter
for all its sites (`next_counter`), so all sites end on the value of one operator. But the broker keeps what came last.
So whoever published after a newer value puts that back, also for sites that are away (`Sites.publish`).

Mosquitto keeps its values in memory, and forgets the newest ones if it is killed. `save` prevents that.

Only counters that an operator has signed are believed, and none of one who is revoked.
"""

from __future__ import annotations

import asyncio
import os
import re
from contextlib import asynccontextmanager
from secrets import randbelow
from typing import TYPE_CHECKING, Final

from flockmq.agent.errors import NoDevice
from flockmq.agent.signed.signer import SIGNED_TOPICS, Signer
from flockmq.broker.errors import IdentityUnusable
from flockmq.broker.runtime.wall_clock import wall_ms
from flockmq.broker.signing.model_key import read_operator
from flockmq.broker.topic_names import is_id

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Iterable, Mapping, Sequence

    from flockmq.agent.signed.access import Connection, FleetAccess, Message
    from flockmq.agent.signed.kinds import Kind

__all__ = ["AT_ONCE", "SAVED_AFTER", "Sites", "meet_sites", "retained_at_backbone", "save"]

_ASKING: Final = "flock/v1/all/asking"
_READ: Final = ("flock/v1/+/summary", "flock/v1/+/revocation/+", *SIGNED_TOPICS)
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


class Sites:
    """An operator at the broker where sites meet; `meet_sites` makes it."""

    def __init__(
        self, client: Connection, retained: dict[str, bytes], signer: Signer, chosen: list[str]
    ) -> None:
        self.client = client
        self.retained = retained
        """What the broker had at the beginning."""
        self.signer = signer
        self.chosen = chosen
        """The sites that the operator has named."""

    @property
    def are_all(self) -> bool:
        """Whether these are all that the broker knows."""
        return set(self.chosen) == _sites_in(self.retained)

    def next_counter(self, topics: Iterable[str]) -> int:
        """Return the counter for what the operator publishes now on these topics.

        It has the microseconds since 1970, and so exceeds what a site has counted itself, which the broker does not
        know. The random part lets two operators never have the same one, also if a clock was wrong.
        """
        current = max(map(self.signer.highest_counter, topics))
        return max(current, wall_ms() * 1_000) + 1 + randbelow(SPREAD)

    async def publish(self, values: Mapping[str, bytes]) -> None:
        """Publish signed values, on the same topic of each site. Newer ones of another operator are put back.

        Raises:
            NoDevice: The broker does not keep them.
            AgentError: Another operator has published at the same time, and devices take that.
        """
        newest, missing, counter = dict(values), dict(values), self.signer.counter
        filters = {re.sub(r"^flock/v1/[^/]+/", "flock/v1/+/", topic) for topic in values}
        for _ in range(ATTEMPTS):
            for topic, payload in missing.items():
                await self.client.publish(topic, payload, retained=True)
            kept = {}
            for message in await _heard(self.client, *filters):
                topic, payload = message.topic, message.payload
                kept[topic] = payload
                known = newest.get(topic, payload)
                if payload != known and counter(topic, payload) > counter(topic, known):
                    newest[topic] = payload
            missing = {topic: each for topic, each in newest.items() if kept.get(topic) != each}
            if not missing:
                break
        else:
            raise NoDevice(
                f"the broker does not keep what an operator publishes on {next(iter(missing))}; see its access rules"
            )
        await save(self.client)
        for topic, payload in values.items():
            self.signer.check_rivals(topic, payload, [newest[topic]])


@asynccontextmanager
async def meet_sites(
    access: FleetAccess, kind: Kind, sites: Sequence[str], *filters: str
) -> AsyncIterator[Sites]:
    """Connect to the broker, and read what operators have signed.

    Args:
        access: Connects to it.
        kind: What the operator wants to publish.
        sites: Their names; `all` means every site that has written a summary.
        filters: Further topics to read.

    Raises:
        IdentityUnusable: There is no identity, or it is not an operator's, or not valid now.
        SecretUnusable: Other users of this machine may read the key.
        NoDevice: The broker does not answer, or knows no such site.
    """
    if access.identity is None:
        raise IdentityUnusable(
            f"sites accept only signed {kind.noun}s; add --identity, an operator's"
        )
    read_operator(access.identity, wall_ms())  # the broker would only hang up
    async with access.connect() as client:
        retained = await retained_at_backbone(client, *_READ, *filters)
        known = _sites_in(retained)
        chosen = sorted(known) if "all" in sites else list(dict.fromkeys(sites))
        unknown = [site for site in chosen if site not in known]
        if unknown or not chosen:
            raise NoDevice(
                f"the broker on {access} knows no site {', '.join(unknown) or 'at all'}; known are: "
                f"{', '.join(sorted(known)) or 'none'}"
            )
        yield Sites(client, retained, Signer(access.identity, retained), chosen)


def _sites_in(retained: Iterable[str]) -> set[str]:
    """Return the sites that have written a summary."""
    levels = (topic.split("/") for topic in retained)
    return {each[2] for each in levels if each[3:] == ["summary"] and is_id(each[2])}


async def retained_at_backbone(client: Connection, *filters: str) -> dict[str, bytes]:
    """Return what the broker has retained on these topics.

    Raises:
        NoDevice: It does not answer as Mosquitto does.
    """
    return {message.topic: message.payload for message in await _heard(client, *filters)}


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

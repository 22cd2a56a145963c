"""Reads and publishes what operators sign, at the broker where sites meet.

Several operators may publish the same at once. The value with the highest counter counts, and each has the same counter
for all its sites (`next_counter`), so all sites end on the value of one operator. But the broker keeps what came last.
So an operator notes all that others publish while it is connected, however long it stalls (`Sites.read`). It leaves a
newer value alone, and puts one back that it has overwritten unknowingly, for sites that are away (`Sites.publish`).

MQTT cannot change several topics at once. The values of AT_ONCE sites are sent without a pause, so a command that is
killed has hardly ever changed only some of them. The next one brings all to its own value.

Mosquitto keeps its values in memory, and forgets the newest ones if it is killed. `save` prevents that.

Only counters that an operator has signed are believed, and none of one who is revoked. One that is merely announced can
raise the next counter by a day at most.
"""

from __future__ import annotations

import asyncio
import os
import re
from collections import defaultdict
from contextlib import asynccontextmanager
from functools import partial
from secrets import randbelow
from typing import TYPE_CHECKING, Final

from flockmq_agent.contract.errors import NoDevice
from flockmq_agent.core.signed_documents.signer import SIGNED_TOPICS, Signer
from flockmq_broker.base.errors import IdentityUnusable
from flockmq_broker.base.runtime.wall_clock import wall_ms
from flockmq_broker.security.identity.limits import DAY_MS
from flockmq_broker.security.signing.model_key import read_operator
from flockmq_broker.topics.topic_names import is_id

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Iterable, Mapping, Sequence

    from flockmq_agent.core.signed_documents.access import Connection, FleetAccess, Message
    from flockmq_agent.core.signed_documents.kinds import Kind

__all__ = [
    "AT_ONCE",
    "SAVED_AFTER",
    "Sites",
    "meet_sites",
    "retain",
    "retained_at_backbone",
    "save",
]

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
        self.heard: defaultdict[str, set[bytes]] = defaultdict(set)
        """By topic: the other payloads that `read` has found since."""

    @property
    def are_all(self) -> bool:
        """Whether these are all that the broker knows."""
        return set(self.chosen) == _sites_in(self.retained)

    def next_counter(self, topics: Iterable[str], announced: int = 0) -> int:
        """Return the counter for what the operator publishes now on these topics.

        It has the microseconds since 1970, and so exceeds what a site has counted itself, which the broker does not
        know. The random part lets two operators never have the same one, also if a clock was wrong.

        Args:
            topics: The topics.
            announced: A counter that somebody is about to use. It is exceeded too, unless it is over a day ahead.
        """
        now_ms, current = wall_ms(), max(map(self.signer.highest_counter, topics))
        if announced < (now_ms + DAY_MS) * 1_000:
            current = max(current, announced)
        return max(current, now_ms * 1_000) + 1 + randbelow(SPREAD)

    async def read(self, *filters: str) -> dict[str, bytes]:
        """Return what the broker has on these topics, and what has changed on others since the last call.

        Raises:
            NoDevice: It does not answer as Mosquitto does.
        """
        found = {}
        for message in await _heard(self.client, *filters):
            found[message.topic] = message.payload
            if message.payload != self.retained.get(message.topic):
                self.heard[message.topic].add(message.payload)
        return found

    async def publish(self, values: Mapping[str, bytes]) -> None:
        """Let the broker keep signed values, on the same topic of each site, or newer ones of another operator.

        Raises:
            NoDevice: It does not keep them.
        """
        filters = {re.sub(r"^flock/v1/[^/]+/", "flock/v1/+/", topic) for topic in values}
        for _ in range(ATTEMPTS):
            kept = await self.read(*filters)
            newest = [(topic, self._newest(topic, own)) for topic, own in values.items()]
            missing = [(topic, payload) for topic, payload in newest if kept.get(topic) != payload]
            if not missing:
                await save(self.client)
                return
            await retain(self.client, missing)
        raise NoDevice(
            f"the broker does not keep what an operator publishes on {missing[0][0]}; see its access rules"
        )

    def check_rivals(self, values: Mapping[str, bytes]) -> None:
        """Raise `AgentError` if another operator has published at the same time, and devices take that."""
        for topic, payload in values.items():
            self.signer.check_rivals(topic, payload, self.heard[topic] - {payload})

    def _newest(self, topic: str, own: bytes) -> bytes:
        """Return the value with the highest counter."""
        others = self.heard[topic] - {own}
        return max(own, *others, key=partial(self.signer.counter, topic)) if others else own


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


async def retain(client: Connection, values: Sequence[tuple[str, bytes]]) -> None:
    """Publish retained values, given with their topics, AT_ONCE at a time."""
    for at in range(0, len(values), AT_ONCE):
        some = values[at : at + AT_ONCE]
        await asyncio.gather(*(client.publish(*each, retained=True) for each in some))


async def save(client: Connection) -> None:
    """Let Mosquitto write all values to its disk, and wait for that.

    MQTT knows no command for it, so this makes as many changes as Mosquitto waits for.
    """
    await retain(client, [(_SAVED, b"{}")] * SAVED_AFTER)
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

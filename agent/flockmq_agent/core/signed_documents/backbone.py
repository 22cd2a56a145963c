"""An operator's session at the backbone: reads and publishes signed documents for several sites.

Several operators may publish on the same topic concurrently. The document with the highest counter wins, and an
operator uses one counter for all sites (`next_counter`), so all sites converge on the same operator's document. The
broker, however, retains whichever document arrived last. So a session records every document that others publish while
it is connected, however long it stalls (`BackboneSession.read`). It never knowingly overwrites a newer document, and
restores one that it has overwritten by accident, for the sake of sites that are offline (`BackboneSession.publish`).

MQTT cannot update several topics atomically. The documents for up to IN_FLIGHT_MAX sites are sent without waiting, so a
killed command rarely updates only some of them. The next command brings all sites to its own document.

Mosquitto holds retained values in memory, and loses the newest if it is killed. `save` prevents that.

A counter is trusted only if an operator who is not revoked has signed it. An unsigned, announced counter can raise the
next counter by at most a day.
"""

from __future__ import annotations

import os
import re
from collections import defaultdict
from contextlib import asynccontextmanager
from functools import partial
from secrets import randbelow
from typing import TYPE_CHECKING, Final

from flockmq_agent.contract.errors import NoDevice
from flockmq_agent.contract.pending_change import PendingChange
from flockmq_agent.core.signed_documents.resigning import sign_again
from flockmq_agent.core.signed_documents.retained import retain
from flockmq_agent.core.signed_documents.signer import SIGNED_TOPICS, Signer
from flockmq_broker.api.errors import IdentityUnusable
from flockmq_broker.api.runtime import time_limit, wall_ms
from flockmq_broker.api.security import DAY_MS, read_operator
from flockmq_broker.api.topics import is_id

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Iterable, Mapping, Sequence

    from flockmq_agent.core.signed_documents.access import Connection, FleetAccess, ReceivedMessage
    from flockmq_agent.core.signed_documents.kinds import DocumentKind

_MARKER_TOPIC: Final = "flock/v1/all/asking"
_SESSION_FILTERS: Final = ("flock/v1/+/summary", "flock/v1/+/revocation/+", *SIGNED_TOPICS)
WAIT_S: Final = 10.0
ATTEMPTS: Final = 8
"""Maximum rounds of publishing. A further round is needed only if another operator published concurrently. The value is
an estimate, not measured."""
SAVED_AFTER: Final = 300
"""Number of changes after which Mosquitto saves to disk, as configured by `flockmq fleet backbone`. 300 sites make this
many changes in a minute."""
_DUMMY_TOPIC: Final = "flock/v1/all/saved"
SPREAD: Final = 1_000_000
"""Range of the random part of a counter: one second, in microseconds."""


class BackboneSession:
    """An operator's session at the backbone. Create it with `open_backbone_session`."""

    def __init__(
        self,
        client: Connection,
        retained: dict[str, bytes],
        signer: Signer,
        chosen: list[str],
        change: PendingChange,
    ) -> None:
        self._change = change
        self.client = client
        self.retained = retained
        """The broker's retained values at the start of the session."""
        self.signer = signer
        self.chosen = chosen
        """The target sites that the operator has named."""
        self.observed: defaultdict[str, set[bytes]] = defaultdict(set)
        """By topic: the payloads that `read` has seen and that differ from `retained`."""

    @property
    def targets_all_sites(self) -> bool:
        """Whether the target sites are all the sites that the broker knows."""
        return set(self.chosen) == _sites_in(self.retained)

    def next_counter(self, topics: Iterable[str], announced: int = 0) -> int:
        """Return the counter for the document that the operator publishes next on these topics.

        The counter is based on the microseconds since 1970, so it exceeds any counter that was used within a site,
        which the broker does not know. A random part keeps two operators from choosing the same counter, even if a
        clock was wrong.

        Args:
            topics: The topics to publish on.
            announced: A counter that another operator is about to use. The result exceeds it too, unless it is more
                than a day ahead.
        """
        now_ms, current = wall_ms(), max(map(self.signer.next_counter, topics)) - 1
        if announced < (now_ms + DAY_MS) * 1_000:
            current = max(current, announced)
        return max(current, now_ms * 1_000) + 1 + randbelow(SPREAD)

    async def read(self, *filters: str) -> dict[str, bytes]:
        """Return the retained values that match the filters, and all other updates since the last call.

        Raises:
            NoDevice: The broker does not answer as Mosquitto does.
        """
        received = {}
        for message in await _drain(self.client, *filters):
            received[message.topic] = message.payload
            if message.payload != self.retained.get(message.topic):
                self.observed[message.topic].add(message.payload)
        return received

    async def publish(self, values: Mapping[str, bytes]) -> None:
        """Make the broker retain these signed documents, or newer ones that another operator has published.

        `values` has the same topic for each site. If the operator's key is new, earlier documents go with them.

        Raises:
            NoDevice: The broker does not retain the documents.
        """
        values = {**values, **dict(await sign_again(self.signer, values.keys()))}
        filters = {re.sub(r"^flock/v1/[^/]+/", "flock/v1/+/", topic) for topic in values}
        for _ in range(ATTEMPTS):
            retained_now = await self.read(*filters)
            newest = [(topic, self._newest(topic, own)) for topic, own in values.items()]
            missing = [
                (topic, payload) for topic, payload in newest if retained_now.get(topic) != payload
            ]
            if not missing:
                await save(self.client)
                return
            self._change.is_sent = True
            await retain(self.client, missing)
        raise NoDevice(
            f"the broker does not retain what an operator publishes on {missing[0][0]}; see its access rules"
        )

    def check_conflicts(self, values: Mapping[str, bytes]) -> None:
        """Raise `AgentError` if another operator has published concurrently, and that document wins."""
        for topic, payload in values.items():
            self.signer.check_conflicts(topic, payload, self.observed[topic] - {payload})

    def _newest(self, topic: str, own: bytes) -> bytes:
        """Return the payload with the highest counter among `own` and those observed on the topic."""
        others = self.observed[topic] - {own}
        return max(own, *others, key=partial(self.signer.counter, topic)) if others else own


@asynccontextmanager
async def open_backbone_session(
    access: FleetAccess, kind: DocumentKind, sites: Sequence[str], *filters: str
) -> AsyncIterator[BackboneSession]:
    """Connect to the backbone, read the signed documents there, and yield an operator's session.

    Args:
        access: Connects to the backbone.
        kind: The kind of document that the operator is going to publish.
        sites: The target sites; `all` means every site that has published a summary.
        filters: Further topics to read.

    Raises:
        IdentityUnusable: The identity is missing, is not an operator's, or is not currently valid.
        SecretUnusable: Other users of this machine may read the key.
        OutcomeUnknown: The session has failed after it has sent documents.
        NoDevice: The broker does not answer, or knows no such site.
    """
    if access.identity is None:
        raise IdentityUnusable(
            f"sites accept only signed {kind.noun}s; add --identity with an operator's folder"
        )
    read_operator(
        access.identity, wall_ms()
    )  # fail with a clear error; the broker would just disconnect
    with PendingChange(f"the {kind.noun}", "check with `flockmq status --sites`") as change:
        async with access.connect() as client:
            retained = await retained_at_backbone(client, *_SESSION_FILTERS, *filters)
            known_sites = _sites_in(retained)
            chosen = sorted(known_sites) if "all" in sites else list(dict.fromkeys(sites))
            unknown = [site for site in chosen if site not in known_sites]
            if unknown or not chosen:
                raise NoDevice(
                    f"the broker on {access} knows no site {', '.join(unknown) or 'at all'}; known sites: "
                    f"{', '.join(sorted(known_sites)) or 'none'}"
                )
            yield BackboneSession(
                client,
                retained,
                Signer(access.identity, retained, at_backbone=True),
                chosen,
                change,
            )


def _sites_in(retained: Iterable[str]) -> set[str]:
    """Return the sites that have written a summary."""
    levels = (topic.split("/") for topic in retained)
    return {parts[2] for parts in levels if parts[3:] == ["summary"] and is_id(parts[2])}


async def retained_at_backbone(client: Connection, *filters: str) -> dict[str, bytes]:
    """Return the broker's retained values that match the filters.

    Raises:
        NoDevice: The broker does not answer as Mosquitto does.
    """
    return {message.topic: message.payload for message in await _drain(client, *filters)}


async def save(client: Connection) -> None:
    """Make Mosquitto save all retained values to disk, and wait until it has.

    MQTT has no command for this, so the function makes enough dummy changes to trigger Mosquitto's autosave.
    """
    await retain(client, [(_DUMMY_TOPIC, b"{}")] * SAVED_AFTER)
    await _drain(client)  # the broker answers only after saving


async def _drain(client: Connection, *filters: str) -> list[ReceivedMessage]:
    """Subscribe, and return all messages received until the broker has sent its retained values."""
    for topic_filter in (*filters, _MARKER_TOPIC):
        await client.subscribe(topic_filter)
    marker = os.urandom(8).hex().encode()
    await client.publish(_MARKER_TOPIC, marker)  # a marker, echoed after the retained values
    received: list[ReceivedMessage] = []
    try:
        async with time_limit(WAIT_S):
            async for message in client.messages:
                if message.payload == marker:
                    break
                received.append(message)
    except TimeoutError:
        raise NoDevice(
            "the broker does not deliver an operator's own messages back to it; see its access rules"
        ) from None
    return received

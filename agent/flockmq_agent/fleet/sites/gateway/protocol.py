"""What a gateway between its site and the backbone decides; no I/O.

Of a site's gateways one is active (`flockmq_broker/bridge/election/claims.py`). It subscribes at the backbone, and
after the broker has answered it takes part: it writes the site's summary, tells other sites what they want
(`exporter.py`), and asks them for its own site (`importer.py`). After each new connection it starts from nothing, so it
does not matter what the broker or the other gateway has forgotten.

Revocations are the only thing that each site tells all others by itself: who was revoked through any device is out
everywhere.

Two meshes may have chosen the same site name. A gateway that finds a summary by a device that its mesh does not know
stays out and reports that, until no such summary has come for AWAY_MS. If both take part already, the one with the
smaller id remains.

While a mesh is split, each part has an active gateway, which asks for the devices there. Only the one with the smaller
id writes the summary, with what the other one tells it on the topic `part`. A gateway withdraws its wishes when it
hands over. Those of one that died are withdrawn by its successor, once they have not been repeated for VALID_MS. Each
part tells those who ask what it knows, and they keep the newest values (`state_cache.py`). After the split the
remaining gateway tells everything again: the other one may have had no connection.
"""

from __future__ import annotations

from collections import deque
from hashlib import sha256
from typing import TYPE_CHECKING, Final, NamedTuple, Protocol, TypeAlias

import msgspec

from flockmq_agent.fleet.sites.gateway.exporter import ASKERS_MAX, VALID_MS, Telling
from flockmq_agent.fleet.sites.gateway.importer import Asking, Hand
from flockmq_agent.fleet.sites.gateway.outbox import Message
from flockmq_agent.fleet.sites.messages import (
    AWAY_MS,
    Summary,
    decode_summary,
    mark_clock,
    read_clock,
    summary_topic,
    wanted_by_topic,
)
from flockmq_broker.bridge.election.claims import CLAIM_MS, Claims
from flockmq_broker.mesh.limits import MS
from flockmq_broker.topics.contract import classify
from flockmq_broker.topics.topic_names import is_id, wanted_topic

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

    from flockmq_agent.fleet.sites.messages import Wanted

__all__ = [
    "Claim",
    "Command",
    "Enter",
    "Gateway",
    "Hand",
    "Publish",
    "SiteView",
    "Subscribe",
    "Synchronise",
    "Unsubscribe",
]

SUMMARY_EVERY_MS: Final = 60_000
SUMMARY_PAUSE_MS: Final = 10_000
"""Shortest time between two summaries, however often devices come and go."""
SIGNED: Final = ("model", "setting", "device-setting", "certificate", "fleet-key")
"""Classes of messages with a signature that devices check. Only these enter a site from the backbone, and revocations,
which all sites share."""
TOPIC_CHARACTERS_MAX: Final = 256
"""Topics of sites are shorter; the broker could fill the memory with longer ones."""
JOIN_MS: Final = 2_000
"""After a split: time for the other gateway to hand over, and for retained values to reach this one. Guess."""
TOLD_MAX: Final = 64
"""Texts with revocations that are recognised: usually all sites have the same one. Another one is told twice. Guess."""
LOOK_MS: Final = 1_000
"""How often the wishes of the own devices are looked at, besides when one changes."""


class SiteView(Protocol):
    """What a gateway reads of its own mesh."""

    def current(self, topic_filter: str) -> Iterable[Message]:
        """Return all current messages that match a filter, deletions included. Retained ones have their clocks."""

    def wanted(self) -> Mapping[str, Wanted]:
        """Return what each living device wants of other sites."""

    def summary(self) -> Summary:
        """Return what the site looks like now."""

    def knows(self, device: str) -> bool:
        """Return whether the mesh has a device of this name, alive or not."""

    def is_revoked(self, device: str) -> bool:
        """Return whether the mesh's device of this name is revoked."""


class Subscribe(NamedTuple):
    """Subscribe at the backbone."""

    filters: list[str]
    needed: bool = False
    """Whether the gateway is of no use if the broker refuses that."""


class Unsubscribe(NamedTuple):
    """Unsubscribe at the backbone."""

    filters: list[str]


class Publish(NamedTuple):
    """Publish at the backbone."""

    message: Message
    retained: bool = False


class Synchronise(NamedTuple):
    """Call `Gateway.synchronised` once the broker has handled everything that was sent before."""


class Claim(NamedTuple):
    """Publish a claim in the mesh."""

    payload: bytes


class Enter(NamedTuple):
    """Publish this in the mesh if an operator or the fleet's authority has signed it."""

    message: Message


Command: TypeAlias = Subscribe | Unsubscribe | Publish | Synchronise | Claim | Enter | Hand


class Gateway:
    """One gateway of a site.

    Args:
        device: This device's id.
        site: Its site.
        view: The site's mesh.
        boot: Differs after each start of the device.
        bytes_s_max: How much to tell other sites in a second.
        now_ns: The monotonic time.
    """

    def __init__(
        self,
        device: str,
        site: str,
        view: SiteView,
        boot: str,
        *,
        bytes_s_max: float,
        now_ns: int,
    ) -> None:
        self.claims = Claims(device, now_ns)
        self.telling = Telling(site, view.current, bytes_s_max)
        self.asking = Asking(site, device, boot)
        self.namesake = ""
        """The gateway of another mesh that uses the same site name; empty if there is none."""
        self._device = device
        self._site = site
        self._view = view
        self._is_connected = False
        self._ticked_ns = now_ns
        self._takes_part = False
        """Whether this gateway is active, and the broker has answered."""
        self._namesake_until_ns = 0
        self._silent_until_ns = 0
        """Until then another part of the split mesh writes the summary."""
        self._part: tuple[Summary, int] | None = None
        """What the other part of the split mesh knows, and until when that counts."""
        self._summary: Summary | None = None
        """The last one that was written on this connection."""
        self._summary_ns = 0
        self._look_ns = 0
        self._joined_ns: int | None = None
        """When to tell everything again, as a split may have ended."""
        self._commands: list[Command] = []
        self._own = [
            summary_topic(site),
            f"flock/v1/{site}/part",
            *(f"flock/v1/{site}/{kind}/#" for kind in SIGNED),
            "flock/v1/+/revocation/+",
            f"flock/v1/{site}/wanted-by/+/+",
            f"flock/v1/+/wanted-by/{site}/+",
        ]
        """Filters for what concerns the own site."""
        self._told: deque[bytes] = deque(maxlen=TOLD_MAX)
        """Digests of the revocations that are at the backbone."""
        self._asked: dict[tuple[str, str], int] = {}
        """Until when the broker's wishes of this site count, by the asked site and the gateway that asks."""
        self._revocation_prefix = f"flock/v1/{site}/revocation/"
        self._wanted_prefix = wanted_topic(site=site, device="x")[:-1]

    @property
    def takes_part(self) -> bool:
        """Whether this gateway is the one that exchanges messages now."""
        return self._takes_part and not self.namesake

    @property
    def is_idle(self) -> bool:
        """Whether nobody wants anything, here or there."""
        return self.asking.is_idle and not self.telling.askers

    # Connection and role.

    def connected(self, now_ns: int) -> None:
        """Take note of a new connection to the backbone."""
        self._is_connected = True
        self.tick(now_ns)

    def is_behind(self, now_ns: int) -> bool:
        """Return whether this device did not run for so long that another gateway may have taken over.

        What the broker has sent meanwhile is old then, so close the connection.
        """
        return now_ns - self._ticked_ns > CLAIM_MS * MS

    def disconnected(self, now_ns: int) -> None:
        """Take note that the connection has ended."""
        self._is_connected = self._takes_part = False
        self._commands.clear()
        self.tick(now_ns)

    def on_claim(self, device: str, payload: bytes, now_ns: int) -> None:
        """Handle a claim of another gateway."""
        if self.takes_part and device != self._device and device not in self.claims.others(now_ns):
            self._joined_ns = now_ns + JOIN_MS * MS  # it has started, or a split has ended
        self.claims.on_claim(device, payload, now_ns)
        self._update_role(now_ns)

    def tick(self, now_ns: int) -> None:
        """Do what is due. Call it ten times a second."""
        self._ticked_ns = now_ns
        self._update_role(now_ns)
        if self.claims.is_due(now_ns):
            self._commands.append(Claim(self.claims.claim(connected=self._is_connected)))
        if self.namesake and (now_ns >= self._namesake_until_ns or self._is_ours(self.namesake)):
            self.namesake = ""
            self.telling.repeat()
            self._start(now_ns)
        if self._joined_ns is not None and now_ns >= self._joined_ns:
            self._joined_ns = self._part = None
            self.telling.repeat()
        if self.takes_part and now_ns >= self._look_ns:
            self._look_ns = now_ns + LOOK_MS * MS
            self.telling.expire(now_ns)
            self._expire_wishes(now_ns)
            self.update_wishes(now_ns)
            self._write_summary(now_ns)

    def _is_ours(self, device: str) -> bool:
        """Return whether a device belongs to this mesh, or did until it was revoked."""
        return self._view.knows(device) or self._view.is_revoked(device)

    def _update_role(self, now_ns: int) -> None:
        if not self.claims.update(now_ns, connected=self._is_connected):
            return
        if self.claims.active:
            self.telling.restart()
            self._told.clear()
            self._asked.clear()
            self._commands += [Subscribe(self._own, needed=True), Synchronise()]
        elif self._is_connected:
            self._takes_part = False
            self._commands.append(Unsubscribe([*self._own, *self.asking.subscribed]))
            self._commands += self._withdraw()

    def synchronised(self, now_ns: int) -> None:
        """Take part from now on: the broker has sent what it knows of this site."""
        if self.claims.active and self._is_connected and not self._takes_part:
            self._takes_part = True
            self._start(now_ns)

    def _start(self, now_ns: int) -> None:
        """Ask and write everything anew."""
        self.asking.restart(site for site, gateway in self._asked if gateway == self._device)
        for topic, payload, _ in self._view.current(f"{self._revocation_prefix}+"):
            self._tell_revocations(topic, payload)
        self._summary, self._summary_ns, self._look_ns = None, 0, now_ns
        self._silent_until_ns = 0

    # Messages.

    def on_backbone(self, message: Message, now_ns: int) -> None:
        """Handle a message of the backbone."""
        topic, payload, _ = message
        if len(topic) > TOPIC_CHARACTERS_MAX:
            return
        site, _, rest = topic.removeprefix("flock/v1/").partition("/")
        if rest.startswith("wanted-by/"):
            asker = rest.removeprefix("wanted-by/")
            if site == self._site:
                self.telling.on_wanted(asker, payload, now_ns)
            else:
                self._on_own_wish(site, asker.partition("/")[2], payload, now_ns)
            return
        if rest.startswith("revocation/"):
            self._on_revocations(Message(f"flock/v1/{self._site}/{rest}", payload))
        elif site == self._site and rest == "summary":
            self._on_own_summary(payload, now_ns)
        elif site == self._site and rest == "part":
            self._on_part(payload, now_ns)
        elif site == self._site:
            if payload and rest.partition("/")[0] in SIGNED and self.claims.active:
                self._commands.append(Enter(message))
            return  # nothing else that concerns this site is believed
        if classify(topic).retained:
            message = Message(topic, *read_clock(payload))
        self.asking.on_message(message, now_ns)

    def _on_revocations(self, message: Message) -> None:
        """Take in who was revoked, whichever site says so: the fleet's authority has signed it."""
        self._told.append(sha256(message.payload).digest())
        if message.payload and self.claims.active:
            self._commands.append(Enter(message))

    def _tell_revocations(self, topic: str, payload: bytes) -> None:
        """Tell all sites who was revoked, unless one of them has said the same."""
        digest = sha256(payload).digest()
        if payload and digest not in self._told:
            self._told.append(digest)
            self._commands.append(Publish(Message(topic, payload), retained=True))

    def _on_own_wish(self, site: str, gateway: str, payload: bytes, now_ns: int) -> None:
        """Remember which gateway of this site asks another one."""
        self._asked.pop((site, gateway), None)
        if payload and is_id(site) and is_id(gateway) and len(self._asked) < ASKERS_MAX:
            self._asked[site, gateway] = now_ns + VALID_MS * MS

    def _on_own_summary(self, payload: bytes, now_ns: int) -> None:
        """Find out who else speaks for this site."""
        summary = decode_summary(payload)
        if summary is None or summary.by == self._device:
            return
        if self._view.is_revoked(summary.by):  # the broker may not know that yet
            self._summary = None  # replace it
            return
        if not self._takes_part and summary.is_away(self._view.summary().at_ms):
            return  # retained from a gateway that has gone; if only its clock is slow, more will come
        if not self._view.knows(summary.by):
            if not self.takes_part or summary.by < self._device:
                self.namesake = summary.by
                self._namesake_until_ns = now_ns + AWAY_MS * MS
        elif self._takes_part and summary.by < self._device:
            if now_ns >= self._silent_until_ns:
                self._summary = None  # tell it soon what this part knows
            self._silent_until_ns = now_ns + AWAY_MS * MS

    def _on_part(self, payload: bytes, now_ns: int) -> None:
        """Remember what the other part of the split mesh knows."""
        part = decode_summary(payload)
        if part is None or part.by == self._device or not self._view.knows(part.by):
            return
        if part.by not in self.claims.others(now_ns):  # else it is about to hand over
            self._part = part, now_ns + AWAY_MS * MS

    def on_mesh(self, topic: str, payload: bytes, now_ns: int, clock: int = 0) -> None:
        """Handle a message of the own site; a retained one has a clock."""
        if self.takes_part:
            if topic.startswith(self._revocation_prefix):
                self._tell_revocations(topic, payload)
            self.telling.on_message(topic, payload, now_ns, clock)
            if topic.startswith(self._wanted_prefix):
                self._look_ns = now_ns

    def update_wishes(self, now_ns: int) -> None:
        """Ask for what the own devices want now."""
        if not self.takes_part:
            return
        wishes = self.asking.update(self._view.wanted(), now_ns)
        if wishes.subscribe:
            self._commands.append(Subscribe(wishes.subscribe))
        if wishes.unsubscribe:
            self._commands.append(Unsubscribe(wishes.unsubscribe))
        self._commands += [Publish(message, retained=True) for message in wishes.publish]

    def _withdraw(self) -> list[Command]:
        """Return what to publish when another gateway takes over."""
        return [Publish(message, retained=True) for message in self.asking.withdraw()]

    def _expire_wishes(self, now_ns: int) -> None:
        """Withdraw what gateways of this site wanted that have gone."""
        for (site, gateway), until_ns in list(self._asked.items()):
            if until_ns <= now_ns and gateway != self._device:
                del self._asked[site, gateway]
                message = Message(wanted_by_topic(site, self._site, gateway), b"")
                self._commands.append(Publish(message, retained=True))

    def _write_summary(self, now_ns: int) -> None:
        is_silent = now_ns < self._silent_until_ns
        passed_ms = (now_ns - self._summary_ns) // MS
        if self._summary is not None and passed_ms < SUMMARY_PAUSE_MS:
            return
        summary = self._view.summary()
        if self._part is not None and not is_silent and now_ns < self._part[1]:
            summary = summary.with_part(self._part[0])
        if (
            self._summary is None
            or passed_ms >= SUMMARY_EVERY_MS
            or _essence(summary) != _essence(self._summary)
        ):
            self._summary, self._summary_ns = summary, now_ns
            topic = f"flock/v1/{self._site}/part" if is_silent else summary_topic(self._site)
            message = Message(topic, msgspec.json.encode(summary))
            self._commands.append(Publish(message, retained=not is_silent))

    # Output.

    def take(self, now_ns: int, room_bytes: float) -> list[Command]:
        """Return what to do now.

        Args:
            now_ns: The monotonic time.
            room_bytes: How much the connection takes at the moment.
        """
        commands, self._commands = self._commands, []
        if self.takes_part:
            commands += map(_with_clock, self.telling.take(now_ns, room_bytes))
            commands += self.asking.take(now_ns)
        return commands

    def leave(self) -> list[Command]:
        """Let another gateway take over."""
        self._is_connected = self._takes_part = False
        self._commands.clear()
        return [*self._withdraw(), Claim(self.claims.resign())]


def _with_clock(message: Message) -> Publish:
    topic, payload, clock = message
    return Publish(Message(topic, mark_clock(payload, clock)) if clock else message)


def _essence(summary: Summary) -> object:
    """Return the part of a summary whose changes are published soon."""
    return summary.devices, summary.missing, summary.models, summary.counters, summary.problems

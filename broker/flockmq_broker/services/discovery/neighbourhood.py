"""Neighbour management: discovers devices, chooses which of them to dial, and has the node dial them.

This module connects three independent components: the address book (`address_book.py`), filled from the configuration,
seeds and mDNS; the topology (`links/topology.py`), which chooses names; and the node, which dials. It gives the
topology two further facts: a device is *away* once it was dialled without success for AWAY_S, and *on the mesh* if one
of its messages was delivered within ON_MESH_S.

A small fleet (`mesh/tables/fleet_size.py`) spends airtime on the quickest ways. There, only a device whose file says
that it is wireless may become a leaf. A device chooses its links before it can count the others, so known addresses
count too.

Seeds are asked for their names (`introduction.py`). In a `nearest` topology, devices without a link are also asked, one
after another, to measure their round trips; links measure their own. Errors are shown in the report, and everything is
retried.
"""

from __future__ import annotations

import asyncio
import time
from random import Random
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from flockmq_broker.base.runtime.completion import cancel_and_wait
from flockmq_broker.base.runtime.host_lookup import HostLookup
from flockmq_broker.base.runtime.tasks import start_task
from flockmq_broker.base.runtime.throttle import Throttle
from flockmq_broker.base.runtime.time_limits import wait_for_event
from flockmq_broker.mesh.events import DeliveryEvent, Event
from flockmq_broker.mesh.link.link_role import NEUTRAL, SPARE, UNKNOWN, USE_NAMES, WIRED, WIRELESS
from flockmq_broker.mesh.tables.fleet_size import FleetSize
from flockmq_broker.server.links.link import Neighbour
from flockmq_broker.server.links.topology import Candidate, Topology
from flockmq_broker.services.discovery.address_book import AddressBook, AddressSource
from flockmq_broker.services.discovery.introduction import IntroductionError, identify_device
from flockmq_broker.services.discovery.ipv6 import needs_ipv6
from flockmq_broker.services.discovery.medium import Medium

if TYPE_CHECKING:
    from collections.abc import Coroutine, Sequence

    from flockmq_broker.mesh.link.peer import PeerStatistics
    from flockmq_broker.node.node import BrokerNode
    from flockmq_broker.security.trust import Trust
    from flockmq_broker.server.links.topology import TopologyKind
    from flockmq_broker.services.discovery.address_book import KnownDevice
    from flockmq_broker.services.discovery.mdns import Mdns

CHOOSE_S: Final = 1.0
"""Interval at which links are chosen again even without events, so that the timeouts below take effect."""
CHOOSE_S_MIN: Final = 0.1
"""The shortest time between two choices."""
AWAY_S: Final = 3.0
"""After this long without an answer a device counts as away, and another is dialled as well. An estimate."""
OTHER_ADDRESS_S: Final = 60.0
"""After this long without an answer a device is dialled at its next known address, with the back-off reset. The value
is an estimate."""
AWAY_FORGET_S: Final = 60.0
"""After this long, a device that is away and not being dialled is tried again. The value is an estimate."""
ON_MESH_S: Final = 5.0
"""How long a device counts as on the mesh after its last message. Devices send heartbeats at least every three seconds,
and resource reports. If all of these are lost by chance, there is one link too many for a while."""
SEED_AGAIN_S: Final = 2.0
"""Time between requests to a seed that does not answer, less up to a quarter at random."""
SEED_CHECK_S: Final = 60.0
"""Time between requests to a seed that has answered: another device may listen there later."""
MEASURE_S: Final = 1.0
"""Pause when no device without a link needs measuring."""
MEASURE_AGAIN_S: Final = 300.0
"""How long a measured round trip is valid; measuring it costs a connection and about 1 KB."""
MEDIUM_S: Final = 10.0
"""How often the interfaces are looked at while no link changes: a cable may be plugged in."""
STRANDED_S: Final = 0.25
"""How long a leaf's links may all be overdue before it dials others: one retransmission, or the rest of a roam."""


class NeighbourhoodSettings(NamedTuple):
    """The configuration of discovery and topology."""

    site: str
    kind: TopologyKind
    near: int = 3
    far: int = 2
    configured: Sequence[Neighbour] = ()
    seeds: Sequence[tuple[str, int]] = ()
    mdns: bool = False
    clients_host: str = ""
    """Address of the unencrypted listener, which mDNS announces to MQTT clients; empty: nothing is announced to them.
    """
    mqtt_name: str | None = None
    """See `ClientEndpoints.name`."""
    wireless: bool | None = None
    """Whether this device is wireless; None: the interfaces of its links decide."""


class Neighbourhood:
    """Chooses the links of one device.

    Args:
        node: The node, which must be started before `start`.
        settings: The configuration.
        host: Address that the node's broker listens on for neighbours.
        trust: Checks certificates of neighbours; None: plain MQTT.
    """

    def __init__(
        self,
        node: BrokerNode,
        settings: NeighbourhoodSettings,
        host: str,
        trust: Trust | None = None,
    ) -> None:
        self._trust = trust
        self._node = node
        self._settings = settings
        self._host = host
        self._random = Random()  # noqa: S311 - far links and jitter, nothing secret
        self._topology = Topology(
            node.device, settings.kind, self._random, near=settings.near, far=settings.far
        )
        self._book = AddressBook(node.device)
        self._dialled: dict[str, Neighbour] = {}
        self._last_message_s: dict[str, float] = {}
        self._seeds: dict[tuple[str, int], str] = {}
        """By seed: the name of its device, or why it does not answer."""
        self._mdns: Mdns | None = None
        self._interfaces = Medium()
        self._medium = self._mesh_medium = UNKNOWN
        """The medium of this device's links, and what the mesh was told, which depends on the fleet's size."""
        self._medium_due_s = 0.0
        self._is_alone_on_ipv6 = False
        self._was_attached = False
        """Whether this device was a leaf with a link to a chosen wired device, at the last choice."""
        self._overdue_s = 0.0
        """When an uplink last became overdue."""
        self._changed = asyncio.Event()
        self._tasks: list[asyncio.Task[None]] = []
        for neighbour in settings.configured:
            self._book.add(neighbour, AddressSource.CONFIGURED, time.monotonic())

    # Lifecycle.

    async def start(self) -> None:
        """Dial the configured neighbours, and start looking for others."""
        self._follow_medium()
        self._choose()
        self._node.watch_links(self._on_link)
        self._spawn(self._keep_choosing(), "choice")
        if self._settings.kind == "static":
            return
        self._node.links.watch_uplinks(self._on_overdue)
        self._node.watch_events(self._on_event)
        for seed in self._settings.seeds:
            self._spawn(self._keep_asking(seed), f"seed {seed[0]}")
        if self._settings.kind == "nearest":
            self._spawn(self._keep_measuring(), "round trips")
        if self._settings.mdns:
            self._spawn(self._start_mdns(), "mdns")

    async def stop(self) -> None:
        """Stop looking for devices, and withdraw the announcement. The node closes the links."""
        await cancel_and_wait(*self._tasks)

    def expects_link_by_mdns(self) -> bool:
        """Return whether mDNS has found another device, or has yet to finish its first search."""
        return self._settings.mdns and (self._mdns is None or not self._mdns.has_found_nobody())

    def report(self) -> dict[str, Any]:
        """Return the state for `flockmq status`."""
        settings = self._settings
        topology: dict[str, Any] = {"kind": settings.kind}
        if self._medium == WIRELESS:
            topology["wireless"] = True
        if settings.kind == "nearest":
            topology |= {"near": settings.near, "far": settings.far}
        mdns = self._mdns
        return {
            "topology": topology,
            "black_holes": self._node.links.black_holes.neighbours(time.monotonic()),
            "known": {
                entry.neighbour.name: {
                    "from": entry.source.name.lower(),
                    "where": f"{entry.neighbour.host}:{entry.neighbour.port}",
                    "dialled": entry.neighbour.name in self._dialled,
                    "rtt_ms": None if entry.rtt_ms is None else round(entry.rtt_ms, 2),
                }
                for entry in self._book
            },
            "discovery": {
                "mdns": (mdns.problem or "on") if mdns else "off",
                "mqtt_name": mdns.client_names.state if mdns and mdns.client_names else "",
                "malformed": mdns.malformed if mdns else 0,
                "last_malformed": mdns.last_malformed if mdns else "",
                "passed_over": mdns.skipped if mdns else 0,
                "of_other_fleet": mdns.of_other_fleet if mdns else "",
                "no_room": self._book.refused + self._book.evicted,
                "seeds": {f"{host}:{port}": state for (host, port), state in self._seeds.items()},
                "is_alone_on_ipv6": self._is_alone_on_ipv6,
            },
        }

    # Events.

    def _on_link(self, peer: str, up: bool) -> None:  # noqa: FBT001 - the node calls it by position
        entry = self._book.get(peer)
        if entry is not None and up:
            entry.answered = True
            entry.away_until_s = 0.0
        if up:
            self._medium_due_s = 0.0
        self._changed.set()

    def _on_overdue(self) -> None:
        self._overdue_s = time.monotonic()
        # A timer may fire a moment early.
        asyncio.get_running_loop().call_later(STRANDED_S + 0.01, self._changed.set)

    def _on_event(self, event: Event) -> None:
        """Record when a device's last message arrived. History that a neighbour replays from its log is ignored."""
        if isinstance(event, DeliveryEvent) and not event.rebuild:
            self._last_message_s[event.origin] = time.monotonic()

    def _on_found(self, neighbour: Neighbour) -> None:
        self._add(neighbour, AddressSource.MDNS)
        entry = self._book.get(neighbour.name)
        if entry is not None and not self._is_on_mesh(neighbour.name):
            entry.away_until_s = 0.0  # it is in range again, and perhaps no other device dials it
            self._changed.set()

    def _is_on_mesh(self, device: str) -> bool:
        last_s = self._last_message_s.get(device)
        return last_s is not None and time.monotonic() - last_s < ON_MESH_S

    def _on_medium(self, device: str, medium: int) -> None:
        if (entry := self._book.get(device)) is not None and entry.medium != medium:
            entry.medium = medium
            self._changed.set()

    def _on_lost(self, device: str) -> None:
        self._book.withdraw(device, AddressSource.MDNS)
        self._changed.set()

    def _add(self, neighbour: Neighbour, source: AddressSource) -> KnownDevice | None:
        changed_entry = self._book.add(neighbour, source, time.monotonic())
        if changed_entry is not None:
            self._changed.set()
        self._node.links.dial_now(neighbour.name)
        return changed_entry

    # Background tasks.

    async def _keep_choosing(self) -> None:
        throttle = Throttle(CHOOSE_S_MIN)
        while True:
            await throttle.wait()
            self._changed.clear()
            self._follow_medium()
            if self._settings.kind != "static":
                self._choose()
            await wait_for_event(self._changed, self._node.seconds_to_tick(CHOOSE_S))

    def _follow_medium(self) -> None:
        """Tell mDNS this device's medium, and the topology and the mesh whether it counts."""
        stated = self._settings.wireless
        if time.monotonic() >= self._medium_due_s:
            self._medium_due_s = time.monotonic() + MEDIUM_S
            self._look_at_interfaces()
        if self._mdns is not None:
            self._mdns.set_medium(self._medium)
        is_large = FleetSize.will_be_large(max(self._node.settings.fleet_size, len(self._book) + 1))
        self._topology.medium = self._medium if is_large or stated else NEUTRAL
        # A wired device also serves the leaves of a small fleet, whose files have asked for it.
        medium = WIRED if self._medium == WIRED else self._topology.medium
        if medium != self._mesh_medium:
            self._mesh_medium = medium
            self._node.settings.set_medium(medium)

    def _look_at_interfaces(self) -> None:
        """Find this device's medium, and whether it looks for others in vain on an IPv6 network."""
        settings, linked = self._settings, self._node.links.hosts()
        if settings.wireless is None:
            self._medium = self._interfaces.find(linked)
        else:
            self._medium = WIRELESS if settings.wireless else WIRED
        hosts = [neighbour.host for neighbour in settings.configured] + [
            host for host, _ in settings.seeds
        ]
        is_looking = not linked and (settings.mdns or bool(hosts))
        self._is_alone_on_ipv6 = is_looking and needs_ipv6(hosts)

    async def _keep_asking(self, seed: tuple[str, int]) -> None:
        host, port = seed
        lookup, name = HostLookup(host, port), ""
        while True:
            pause_s = SEED_AGAIN_S
            try:
                answer = await identify_device(lookup, self._settings.site, self._trust)
            except IntroductionError as error:
                self._seeds[seed] = str(error)
                self._book.distrust(name, AddressSource.SEED)
            else:
                pause_s = SEED_CHECK_S
                device = answer.introduction.device
                if name not in {"", device}:
                    self._book.withdraw(name, AddressSource.SEED)
                name = device
                is_self = device == self._node.device
                self._seeds[seed] = "this device itself" if is_self else device
                self._add(Neighbour(device, host, port), AddressSource.SEED)
                self._set_round_trip(device, answer.rtt_ms)
            await asyncio.sleep(pause_s * (1 - self._random.random() / 4))

    async def _keep_measuring(self) -> None:
        while True:
            entry = self._next_to_measure()
            if entry is None:
                await asyncio.sleep(self._node.seconds_to_tick(MEASURE_S))
                continue
            entry.measured_s = time.monotonic()
            rtt_ms = await self._round_trip_ms(entry.neighbour)
            if rtt_ms is None:
                entry.away_until_s = time.monotonic() + AWAY_FORGET_S
            else:
                self._set_round_trip(entry.neighbour.name, rtt_ms)
            self._changed.set()

    async def _round_trip_ms(self, neighbour: Neighbour) -> float | None:
        """Measure the round trip to a device; None if it does not answer there."""
        name, host, port = neighbour
        try:
            answer = await identify_device(HostLookup(host, port), self._settings.site, self._trust)
        except IntroductionError:
            return None
        return answer.rtt_ms if answer.introduction.device == name else None

    def _next_to_measure(self) -> KnownDevice | None:
        """Return the device that was measured longest ago, among those that are due, not linked and not away.

        A leaf does not measure, and a wired device measures no wireless one: their choices do not depend on it. While
        all links are late, this device would measure its own shortage of CPU time.
        """
        now_s, linked, medium = time.monotonic(), self._linked(), self._topology.medium
        if self._was_attached or (linked and all(link.is_late for link in linked.values())):
            return None
        due = [
            entry
            for entry in self._book
            if entry.neighbour.name not in linked and entry.away_until_s <= now_s
            if (medium, entry.medium) != (WIRED, WIRELESS)
            if entry.measured_s is None or now_s - entry.measured_s >= MEASURE_AGAIN_S
        ]
        return min(due, key=lambda entry: entry.measured_s or 0.0, default=None)

    def _set_round_trip(self, name: str, rtt_ms: float) -> None:
        entry = self._book.get(name)
        if entry is not None:
            entry.answered = True
            entry.rtt_ms = rtt_ms
            entry.measured_s = time.monotonic()

    async def _start_mdns(self) -> None:
        from flockmq_broker.services.discovery.client_names import ClientEndpoints  # noqa: PLC0415 - zeroconf takes 5 MB, and few devices need it
        from flockmq_broker.services.discovery.mdns import Mdns, OwnService  # noqa: PLC0415 - zeroconf takes 5 MB, and few devices need it

        node, settings, clients = self._node, self._settings, None
        fleet = "" if self._trust is None else self._trust.authority_id
        service = OwnService(
            node.device, settings.site, node.incarnation, self._host, node.link_port, fleet
        )
        if settings.clients_host:
            tls_port = None if self._trust is None else node.link_port
            clients = ClientEndpoints(
                settings.clients_host, node.port, tls_port, settings.mqtt_name
            )
        self._mdns = Mdns(
            service, self._on_found, self._on_lost, clients, self._on_medium, self._is_on_mesh,
            self._node.seconds_to_tick,
        )  # fmt: skip
        self._mdns.set_medium(self._medium)
        await self._mdns.run()

    # Choosing links.

    def _choose(self) -> None:
        links = self._linked()
        for entry in self._book:
            if entry.gone and entry.neighbour.name not in links:
                self._book.remove(entry.neighbour.name)
        self._give_up_uplinks(links)
        candidates = [self._candidate(entry, links) for entry in self._book]
        chosen = self._topology.choose(candidates, links.keys(), time.monotonic_ns())
        self._was_attached = self._topology.is_leaf and bool(self._topology.wired_names & {*links})
        for name in self._dialled.keys() - chosen:
            del self._dialled[name]
            self._node.links.stop_dialling(name)
        for entry in self._book:
            name = entry.neighbour.name
            if name in chosen and self._dialled.get(name) != entry.neighbour:
                self._dialled[name] = entry.neighbour
                self._node.dial(entry.neighbour)
        self._last_message_s = {
            n: s for n, s in self._last_message_s.items() if self._book.get(n) is not None
        }

    def _give_up_uplinks(self, links: dict[str, PeerStatistics]) -> None:
        """Count a leaf's wired devices as away once none answers, without waiting for time-outs and AWAY_S."""
        now_s, names = time.monotonic(), self._topology.wired_names
        may_recover = now_s - self._overdue_s < STRANDED_S
        if not self._was_attached or any(
            name in links and (may_recover or not links[name].is_overdue) for name in names
        ):
            return
        for entry in self._book:
            if entry.neighbour.name in names:
                entry.away_until_s = now_s + AWAY_FORGET_S

    def _candidate(self, entry: KnownDevice, links: dict[str, PeerStatistics]) -> Candidate:
        name = entry.neighbour.name
        now_s = time.monotonic()
        if (link := links.get(name)) is not None:
            # A leaf must not take a queue on its radio for distance.
            rtt_ms = link.least_rtt_ms if self._topology.medium == WIRELESS else link.rtt_ms
            if rtt_ms is not None and not (
                link.is_late or self._node.links.has_constant_rate(name)
            ):
                entry.rtt_ms = rtt_ms
            if link.established:
                entry.medium = link.medium
            if not link.is_overdue:
                entry.away_until_s = 0.0
            is_away, is_spare = entry.away_until_s > now_s, link.use == USE_NAMES[SPARE]
            return Candidate(
                name, entry.rtt_ms, is_away, medium=entry.medium, is_spare=is_spare, is_late=link.is_late
            )  # fmt: skip
        absent_s = self._node.links.absent_s(name)
        if absent_s >= AWAY_S:
            entry.away_until_s = now_s + AWAY_FORGET_S
        if absent_s >= OTHER_ADDRESS_S:
            self._book.try_another(entry)
        last_message_s = self._last_message_s.get(name, entry.known_s)
        return Candidate(
            name,
            entry.rtt_ms,
            entry.away_until_s > now_s,
            now_s - last_message_s < ON_MESH_S,
            entry.medium,
        )

    def _linked(self) -> dict[str, PeerStatistics]:
        return {peer.name: peer for peer in self._node.neighbour_statistics()}

    def _spawn(self, coroutine: Coroutine[None, None, None], name: str) -> None:
        self._tasks.append(start_task(coroutine, f"{self._node.device} {name}"))

"""A simulated city whose junctions forecast from the readings of adjacent junctions, also across sites.

Some sites are simulated in full. For the others, only the gateways are simulated, with their exported readings and
their subscriptions. The broker therefore carries the messages of all sites.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple

import msgspec

from bench.city.junction import Junction, publish, reading_at
from bench.city.layout import Layout, links_between, reading_topic
from bench.city.mesh_site import BYTES_S_MAX, MeshMember, serve
from bench.city.network import CityNetwork
from flockmq.features.sites.messages import SubscriptionInterest
from flockmq.features.sites.remote_subscriptions import READINGS_SERVICE, SERVICE
from flockmq_broker.mesh.limits import MS
from flockmq_broker.topics.topic_names import wanted_topic
from sim.randomness import stream
from sim.sites import Backbone, Clock, SimulatedGateway, Site
from sim.watcher import Watcher

if TYPE_CHECKING:
    from bench.city.layout import Place
    from flockmq.features.sites.gateway.outbox import SiteMessage
    from flockmq_broker.mesh.events import DeliveryEvent, UndeliveredMessage

__all__ = ["City", "CityPlan", "Traffic"]

JOINED_MS: Final = 4_000
"""Time after which the devices of a site know each other."""


class CityPlan(NamedTuple):
    """The size and options of the simulated city."""

    sites: int = 3
    columns: int = 3
    full: tuple[int, ...] = (1,)
    """The numbers of the sites that are simulated with all their devices."""
    joined: bool = True
    """Whether there is a backbone."""
    forecasts: bool = True
    """Whether devices have cameras and models; otherwise they are idle, and subscribe to no remote site."""
    side: int = 6
    """A site has `side * side` devices."""
    seed: int = 1


class Traffic(NamedTuple):
    """The bytes that a device has received and sent, including all headers."""

    received: int
    sent: int


class City(Watcher):
    """The simulation of a city. `measure` advances its time."""

    def __init__(self, plan: CityPlan) -> None:
        self._plan = plan
        self._layout = layout = Layout(plan.sites, plan.columns, plan.side)
        self.full = {
            site: {layout.device(each): each for each in layout.places(site)}
            for site in (layout.sites[number] for number in plan.full)
        }
        """For each fully simulated site, the positions of its devices by name."""
        edges = [edge for places in self.full.values() for edge in links_between(places, plan.seed)]
        names = [name for places in self.full.values() for name in places]
        self.network = CityNetwork(names, edges, plan.seed, watchers=[self])
        self.network.on_undelivered = self._undelivered
        self._published_ns: dict[tuple[str, bytes], int] = {}
        self.near_ms: list[float] = []
        """Latencies of readings from an adjacent junction of the same site."""
        self.far_ms: list[float] = []
        """Latencies of readings from an adjacent junction of another site."""
        self._members: dict[str, MeshMember] = {}
        self.asking: set[str] = set()
        """Devices that subscribe to remote sites."""
        self._devices = self._start()
        if plan.joined:
            self._join()

    def _start(self) -> list[Junction]:
        published_ns = self._published_ns if self._plan.forecasts else None
        return [
            Junction(self.network, site, name, number, published_ns)
            for site, places in self.full.items()
            for number, name in enumerate(places)
        ]

    def _join(self) -> None:
        """Add the gateways of all sites, and the devices that are not simulated."""
        # Gateways have random numbers of their own, so that the devices behave the same without them.
        time = Clock(stream(self.network.seed, "gateways"), self.network)
        broker = Backbone(time)
        for name in self._layout.sites:
            site = Site(time, name)
            devices = list(map(self._layout.device, self._layout.places(name)))
            for each in self._layout.gateways(name):
                if name in self.full:
                    self._members[each] = MeshMember(
                        self.network, site, each, devices, broker, self._heard
                    )
                else:
                    SimulatedGateway(site, each, broker, bytes_s_max=BYTES_S_MAX)
            if self._plan.forecasts:
                self._ask(site)

    def _ask(self, site: Site) -> None:
        """Subscribe the junctions at the edge of a site to the readings of adjacent junctions in other sites."""
        layout = self._layout
        for number, place in enumerate(layout.places(site.name)):
            others = [each for each in layout.upstream(place) if layout.site(each) != site.name]
            if not others:
                continue
            device = layout.device(place)
            filters = tuple(self._reading_topic(each) for each in others)
            wanted = SubscriptionInterest(filters, "1")
            if site.name in self.full:
                self.asking.add(device)
                topic = wanted_topic(site=site.name, device=device)
                message = (topic, msgspec.json.encode(wanted))
                self.network.after(JOINED_MS, self._publish, (device, message))
            else:
                site.interests[device] = wanted
                at_ms = site.clock.random.uniform(0, 1_000)
                self.network.after(at_ms, partial(self._publish_reading, site, device, number), 0)

    def _publish(self, what: tuple[str, tuple[str, bytes]]) -> None:
        device, message = what
        publish(self.network, device, [message])

    def _publish_reading(self, site: Site, device: str, number: int, second: int) -> None:
        """Deliver a junction's reading to the site's gateways, once a second."""
        topic = reading_topic(site.name, device)
        _, payload = reading_at(number, second, self.network.now_ns)
        self._published_ns[topic, payload] = self.network.now_ns
        for member in site.members.values():
            member.on_mesh(topic, payload)
        self.network.after(1_000, partial(self._publish_reading, site, device, number), second + 1)

    def _reading_topic(self, place: Place) -> str:
        return reading_topic(str(self._layout.site(place)), self._layout.device(place))

    # Events of the meshes.

    def delivered(self, now_ns: int, device: str, event: DeliveryEvent) -> None:
        """See `Watcher`."""
        member = self._members.get(device)
        if member is not None:
            member.on_deliver(event)
        site = device.partition("-")[0]
        call, reply = f"flock/v1/{site}/call/{device}/", f"flock/v1/{site}/reply/{device}/"
        for message in event.messages:
            topic = message.topic
            if topic.startswith((f"{call}{SERVICE}/", f"{call}{READINGS_SERVICE}/")):
                self._heard(device, serve(self.network, site, device, topic, message.payload))
            elif topic.startswith(reply) and member is not None:
                member.on_reply(event.origin)
            elif (topic, message.payload) in self._published_ns and event.origin != device:
                here, there = self.full[site][device], self.full[site][event.origin]
                if abs(here.x - there.x) + abs(here.y - there.y) == 1:
                    passed_ns = now_ns - self._published_ns[topic, message.payload]
                    self.near_ms.append(passed_ns / MS)

    def _heard(self, device: str, messages: list[SiteMessage]) -> None:
        """Record the latencies of remote readings that a device has received."""
        assert device in self.asking
        now_ns = self.network.now_ns
        self.far_ms += [(now_ns - self._published_ns[each[:2]]) / MS for each in messages]

    def _undelivered(self, device: str, event: UndeliveredMessage) -> None:
        raise RuntimeError(f"{device}: {event}")

    # Figures.

    def carried(self) -> dict[str, Traffic]:
        """Return the bytes that each device has received and sent since the start."""
        found = {}
        for places in self.full.values():
            for name in places:
                received, sent = self.network.carried(name)
                member = self._members.get(name)
                if member is not None:
                    received, sent = received + member.received_bytes, sent + member.sent_bytes
                found[name] = Traffic(received, sent)
        return found

    def measure(self, warm_up_s: float, seconds: float) -> dict[str, Traffic]:
        """Run the warm-up and then `seconds`, and return each device's traffic after the warm-up."""
        self.network.run(1_000 * warm_up_s)
        self.near_ms.clear()
        self.far_ms.clear()
        before = self.carried()
        self.network.run(1_000 * seconds)
        return {
            name: Traffic(now.received - before[name].received, now.sent - before[name].sent)
            for name, now in self.carried().items()
        }

    @property
    def gateways(self) -> set[str]:
        """The gateways of the sites that are simulated in full."""
        return {name for site in self.full for name in self._layout.gateways(site)}

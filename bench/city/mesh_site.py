"""A site that is simulated in full: the mesh of its devices, and two gateways.

A gateway's deliveries are routed like calls: directly over the link if the device is a neighbour, otherwise through the
mesh.
"""

from __future__ import annotations

from itertools import count
from typing import TYPE_CHECKING, Final

import msgspec

from bench.city.junction import publish
from flockmq.features.sites.gateway.outbox import SiteMessage
from flockmq.features.sites.messages import SiteSummary, SubscriptionInterest, decode_interest
from flockmq.features.sites.remote_subscriptions import READINGS_SERVICE, SERVICE
from flockmq_broker.api.node import AnnouncementTopics
from flockmq_broker.base.multipart import divide
from flockmq_broker.mesh.limits import MS
from flockmq_broker.mesh.wire.bundle import FLAG_RETAINED
from flockmq_broker.mesh.wire.frame import DIRECT, encode_link_message
from flockmq_broker.services.rpc.direct import encode_message
from flockmq_broker.topics.contract import parse
from flockmq_broker.topics.topic_names import call_topic, reply_topic, topic_matcher, wanted_topic
from sim.sites import SimulatedGateway

if TYPE_CHECKING:
    from collections.abc import Callable

    from bench.city.network import CityNetwork
    from flockmq_broker.mesh.events import DeliveryEvent
    from sim.sites import Backbone, Site

__all__ = ["BYTES_S_MAX", "MeshMember", "serve"]

BYTES_S_MAX: Final = 1e6 / 8
"""A gateway's default rate limit (`mbit_s`), in bytes per second."""
HEAD: Final = 5
"""Bytes before the body in a call that has one part."""


class MeshMember(SimulatedGateway):
    """A gateway on a device of a simulated mesh.

    Args:
        network: The simulated network.
        site: The gateway's site.
        name: The gateway's device.
        devices: All devices of the site.
        broker: The backbone broker.
        heard: Called with a device and the messages that it has received from remote sites.
    """

    def __init__(
        self,
        network: CityNetwork,
        site: Site,
        name: str,
        devices: list[str],
        broker: Backbone,
        heard: Callable[[str, list[SiteMessage]], None],
    ) -> None:
        self._network = network
        self._devices = devices
        self._announcement_topics = AnnouncementTopics(site.name, name, "backbone")
        self._heard = heard
        self._calls = count(1)
        self._wanted_prefix = wanted_topic(site=site.name, device="x")[:-1]
        super().__init__(site, name, broker, bytes_s_max=BYTES_S_MAX)

    # The gateway's view of its site.

    def current(self, topic_filter: str) -> list[SiteMessage]:
        """See `SiteView`."""
        matches = topic_matcher(topic_filter)
        held = self._network.devices[self.name].running.retained.items()
        return [
            SiteMessage(topic, each.payload, each.clock) for topic, each in held if matches(topic)
        ]

    def wanted(self) -> dict[str, SubscriptionInterest]:
        """See `SiteView`."""
        found = {}
        for topic, payload, _ in self.current(f"{self._wanted_prefix}+"):
            wanted = decode_interest(payload) if payload else None
            if wanted is not None:
                found[topic.removeprefix(self._wanted_prefix)] = wanted
        return found

    def summary(self) -> SiteSummary:
        """See `SiteView`."""
        up = len(self._devices)
        at_ms = self._network.now_ns // MS
        return SiteSummary(
            by=self.name, at_ms=at_ms, devices={"up": up}, models={"forecaster": {"2": up}}
        )

    def is_revoked(self, device: str) -> bool:
        """See `SiteView`."""
        del device
        return False

    def knows(self, device: str) -> bool:
        """See `SiteView`."""
        return device in self._devices

    # The mesh.

    def on_deliver(self, event: DeliveryEvent) -> None:
        """Pass the messages that the mesh delivers to this device on to the gateway."""
        if event.rebuild:
            return
        for message in event.messages:
            if not self._announcement_topics.include(message.topic):
                clock = message.clock if message.flags & FLAG_RETAINED else 0
                now_ns = self._network.now_ns
                self.gateway.on_mesh(message.topic, message.payload, now_ns, clock)
            elif event.origin != self.name:
                self.gateway.on_announcement(event.origin, message.payload, self._network.now_ns)
        self._act()

    def on_reply(self, device: str) -> None:
        """Record that a device has confirmed a delivery."""
        self._handed(device)

    def _announce_role(self, payload: bytes) -> None:
        publish(self._network, self.name, [(self._announcement_topics.own, payload)])

    def _hand(self, device: str, messages: list[SiteMessage]) -> None:
        body = msgspec.msgpack.encode(messages)
        call = f"15107a-{next(self._calls):x}"
        answers = not all(message.is_best_effort for message in messages)
        service = SERVICE if answers else READINGS_SERVICE
        if device == self.name:
            self._network.after(0, lambda _: self._served(device, messages))
        elif (path := self._network.path(self.name, device)).up:
            self._pass(self.name, device, encode_message(service, call, body))
            delay_ms = path.delay_ns() / MS
            serve = self._serve_direct if answers else self._hear_direct
            self._network.after(delay_ms, lambda _: serve(device, call, messages))
        else:
            names = {"site": self.site.name, "to": device, "sender": self.name, "call": call}
            topic = call_topic(service=service, **names)
            publish(self._network, self.name, [(topic, divide(body)[0])])
        if not answers and device != self.name:
            self._network.after(0, lambda _: self._handed(device))

    def _served(self, device: str, messages: list[SiteMessage]) -> None:
        self._heard(device, messages)
        self._handed(device)

    def _hear_direct(self, device: str, _: str, messages: list[SiteMessage]) -> None:
        self._heard(device, messages)

    def _serve_direct(self, device: str, call: str, messages: list[SiteMessage]) -> None:
        self._heard(device, messages)
        self._pass(device, self.name, encode_message("", call, b""))
        delay_ms = self._network.path(device, self.name).delay_ns() / MS
        self._network.after(delay_ms, lambda _: self._handed(device))

    def _pass(self, source: str, target: str, message: bytes) -> None:
        """Count a direct message, which bypasses the mesh."""
        path = self._network.path(source, target)
        path.sent_frames += 1
        path.sent_bytes += len(encode_link_message(DIRECT, message))


def serve(
    network: CityNetwork, site: str, device: str, topic: str, payload: bytes
) -> list[SiteMessage]:
    """Decode a gateway's call on the receiving device, and reply if the service has replies."""
    names = parse(topic)
    if names["service"] == SERVICE:
        answer = reply_topic(site=site, to=names["from"], sender=device, call=names["id"])
        publish(network, device, [(answer, divide(b"")[0])])
    return msgspec.msgpack.decode(payload[HEAD:], type=list[SiteMessage])

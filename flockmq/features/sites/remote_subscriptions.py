"""Remote subscriptions: delivers messages of remote sites to this device's clients.

A filter such as `flock/v1/north/obstacle/#` names a remote site. The device publishes such filters as its subscription
interest on a retained topic of its mesh, where the gateway reads them. The gateway sends the matching messages to this
device only. They are delivered to open pages and to the MQTT clients whose filter names the site, and never enter the
mesh. The last value of each topic is cached for clients that subscribe later.

Messages of remote sites are accepted only from gateways.
"""

from __future__ import annotations

import asyncio
import time
from typing import TYPE_CHECKING, Final

import msgspec

from flockmq.features.sites.gateway.outbox import SiteMessage
from flockmq.features.sites.gateway.state_cache import LastValueCache
from flockmq.features.sites.messages import (
    ALL_SUMMARIES,
    FILTER_CHARACTERS_MAX,
    FILTERS_MAX,
    PREFIX,
    SubscriptionInterest,
    decode_summary,
    remote_site_of,
)
from flockmq_broker.api.errors import PublishForbidden, Refused
from flockmq_broker.api.node import SITE_LEVELS, is_announcement_due
from flockmq_broker.api.runtime import get_logger, start_task, wait_for_event
from flockmq_broker.api.topics import is_publishable, wanted_topic

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence

    from flockmq.features.sites.messages import SiteSummary
    from flockmq_agent.core.parts.local_device import LocalDevice
    from flockmq_agent.world.reducer import World
    from flockmq_broker.api.node import Request, RpcEndpoint

logger = get_logger(__name__)

SERVICE: Final = "elsewhere"
"""The binary service through which a gateway delivers messages of remote sites."""
READINGS_SERVICE: Final = "elsewhere-readings"
"""The one-way variant of SERVICE for best-effort messages. It sends no reply."""
SUMMARIES_S: Final = 120.0
"""How long site summaries stay subscribed after a request. Prometheus scrapes at least once a minute."""
FIRST_WAIT_S: Final = 1.0
"""How long the first request for summaries waits for them to arrive. Gateways answer sooner."""
POLL_S: Final = 1.0
"""Interval for polling the clients' subscriptions, to notice those that have ended."""
UNREADABLE_MAX: Final = 100
"""Number of sites remembered so that their invalid summaries are logged only once. The value is an estimate, not
measured."""


class RemoteSites:
    """One device's subscriptions to remote sites, with a cache of the received values.

    Args:
        local_device: This device.
        calls: The device's call service, where the gateway's deliveries arrive.
        world: Receives the remote readings that this device itself uses.
        used: The topics of those readings.
        is_gateway: Whether this device is a gateway.
    """

    def __init__(
        self,
        local_device: LocalDevice,
        calls: RpcEndpoint,
        world: World,
        used: Sequence[str] = (),
        *,
        is_gateway: bool = False,
    ) -> None:
        self._world = world
        self._is_gateway = is_gateway
        self._used = frozenset(used)
        self._summaries_until_s = 0.0
        """Until this time, the device itself subscribes to the summaries of all sites."""
        self._node = local_device.node
        self._site = local_device.site
        self._topic = wanted_topic(site=local_device.site, device=local_device.device)
        self._cache = LastValueCache()
        self._watchers: dict[str, Callable[[list[SiteMessage]], None]] = {}
        """By site: the callback that receives all messages of that site."""
        self._filters: tuple[str, ...] | None = None
        """The filters last published as this device's interest; None if none were published in this boot."""
        self._generation = 0
        """Incremented whenever a filter is removed and its cached values are dropped. It is part of
        `SubscriptionInterest.since`."""
        self._unreadable: set[str] = set()
        """Topics with an invalid summary."""
        self._polling: asyncio.Task[None] | None = None
        """The polling task, which runs while there are remote subscriptions or this device is a gateway."""
        self._has_changed = asyncio.Event()
        calls.serve(SERVICE, self._receive, binary=True)
        calls.serve(READINGS_SERVICE, self._receive, binary=True, answers=False)

    def refresh(self) -> None:
        """Update the published interest from the current subscriptions, and poll as long as there are any."""
        self._has_changed.set()
        if self._polling is None or self._polling.done():
            self._polling = start_task(self._poll_until_idle(), f"{self._node.device} other sites")

    async def summaries(self) -> dict[str, SiteSummary]:
        """Return the newest summary of each site. The first call subscribes and waits; later calls renew that."""
        loop = asyncio.get_running_loop()
        is_new = self._summaries_until_s <= loop.time()
        self._summaries_until_s = loop.time() + SUMMARIES_S
        if is_new:
            self.refresh()
            await asyncio.sleep(FIRST_WAIT_S)
        summaries = {}
        for message in self._cache.matching(ALL_SUMMARIES, time.monotonic_ns()):
            summary = decode_summary(message.payload)
            if summary is not None:
                summaries[message.topic.split("/")[2]] = summary
        return summaries

    def watch(self, site: str, receive: Callable[[list[SiteMessage]], None]) -> None:
        """Pass all messages of a remote site to `receive` until `unwatch`, starting with the cached values."""
        self._watchers[site] = receive
        receive(list(self._cache.matching(f"{PREFIX}{site}/#", time.monotonic_ns())))
        self.refresh()

    def unwatch(self, site: str) -> None:
        """Cancel the subscription that `watch` made."""
        if self._watchers.pop(site, None) is not None:
            self.refresh()

    def close(self) -> None:
        """Stop polling. The interest stays published, because clients may have persistent sessions."""
        if self._polling is not None:
            self._polling.cancel()

    def current(self, topic_filter: str) -> Iterator[tuple[str, bytes, int]]:
        """Yield topic, payload and QoS of the cached values that match a new subscription."""
        if remote_site_of(topic_filter, self._site) is None:
            return
        for message in self._cache.current(topic_filter, time.monotonic_ns()):
            yield message.topic, message.payload, message.qos

    async def _poll_until_idle(self) -> None:
        while True:
            self._has_changed.clear()
            self._update()
            if self._filters == () and not self._is_gateway:
                return
            await wait_for_event(self._has_changed, POLL_S)

    def _update(self) -> None:
        """Publish this device's subscription interest if it has changed, or if a gateway must repeat it."""
        own = [*self._used, *(f"{PREFIX}{site}/#" for site in self._watchers)]
        if self._summaries_until_s > asyncio.get_running_loop().time():
            own.append(ALL_SUMMARIES)
        asked = (*own, *sorted(self._node.clients.filters_below("flock", "v1")))
        remote_filters = [
            topic_filter
            for topic_filter in dict.fromkeys(asked)
            if len(topic_filter) <= FILTER_CHARACTERS_MAX
            and remote_site_of(topic_filter, self._site) is not None
        ]
        filters = tuple(remote_filters[:FILTERS_MAX])
        published_clock = self._node.retained.clock(self._topic)
        repeats = self._is_gateway and is_announcement_due(published_clock, self._node.clock())
        if filters == self._filters and not repeats:
            return
        if len(remote_filters) > FILTERS_MAX:
            logger.warning(
                "%s: its clients use %d filters for other sites; only %d are served, so use wildcards",
                self._node.device,
                len(remote_filters),
                FILTERS_MAX,
            )
        payload = b""
        generation = self._generation + bool(set(self._filters or ()) - set(filters))
        if filters or self._is_gateway:
            since = f"{self._node.incarnation:x}-{generation}" if filters else ""
            payload = msgspec.json.encode(SubscriptionInterest(filters, since, self._is_gateway))
        try:
            if repeats or payload != (self._node.retained_value(self._topic) or b""):
                self._node.publish_nowait(self._topic, payload, qos=1, retained=True)
        except Refused:
            return  # the next poll retries
        self._filters, self._generation = filters, generation
        # Summaries stay cached, to show the last known state while the backbone is unreachable.
        self._cache.keep_only([*filters, ALL_SUMMARIES])

    def _receive(self, request: Request) -> bytes:
        """Handle a gateway's delivery: cache the messages and route them to subscribers."""
        if request.sender not in self._node.site_filter.gateways:
            raise PublishForbidden(f"{request.sender} is not a gateway of this site")
        now_ns = time.monotonic_ns()
        watched: dict[str, list[SiteMessage]] = {}
        for message in msgspec.msgpack.decode(request.payload, type=list[SiteMessage]):
            topic, payload, _ = message
            site, is_summary = remote_site_of(topic, self._site), _is_summary(topic)
            if not (site or is_summary) or not is_publishable(topic):
                continue
            if is_summary and payload and decode_summary(payload) is None:
                self._note_unreadable(topic)
                continue
            if not self._cache.put(message, now_ns):
                continue
            if topic in self._used:
                self._world.remote_readings.apply(topic, payload, now_ns)
            if site in self._watchers:
                watched.setdefault(site, []).append(message)
            named = SITE_LEVELS - is_summary  # `flock/v1/+/summary` means all sites
            self._node.clients.route(topic, payload, message.qos, named=named)
            self._node.request_flush()
        for site, messages in watched.items():
            self._watchers[site](messages)
        return b""

    def _note_unreadable(self, topic: str) -> None:
        """Log an invalid summary once. The last valid summary stays cached, and shows when the site was last seen."""
        if topic not in self._unreadable:
            self._unreadable = {*list(self._unreadable)[-UNREADABLE_MAX:], topic}
            logger.warning(
                "%s: %s is not a valid summary, and is ignored", self._node.device, topic
            )


def _is_summary(topic: str) -> bool:
    """Return whether a topic is the summary topic of any site, including this one."""
    before, after = ALL_SUMMARIES.split("+")
    return topic.startswith(before) and topic.endswith(after) and topic.count("/") == 3

"""Site importer: subscribes to remote sites on behalf of local devices, and fans the messages out to them.

The subscription interests of all local devices are merged, so a remote site receives each interest once and sends each
message once. An incoming message is queued for every device whose filters match. The last value of each topic is cached
for devices that subscribe later or were unreachable. Readings are delivered at most once: the next reading replaces a
lost one, and a consumer that counts readings must not see duplicates.

This module does no I/O.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple

import msgspec

from flockmq.features.sites.filter_merging import merge_overlapping
from flockmq.features.sites.gateway.exporter import INTEREST_LIFETIME_MS
from flockmq.features.sites.gateway.outbox import ConflatingOutbox, SiteMessage
from flockmq.features.sites.gateway.state_cache import LastValueCache
from flockmq.features.sites.messages import (
    ALL_SUMMARIES,
    FILTERS_MAX,
    PREFIX,
    SubscriptionInterest,
    remote_site_of,
    wanted_by_topic,
)
from flockmq_broker.api.node import MS, remember
from flockmq_broker.api.runtime import TokenBucket
from flockmq_broker.api.topics import topic_matcher

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping

REPEAT_MS: Final = INTEREST_LIFETIME_MS // 3
RETRY_MS: Final = 1_000
"""Delay before the full state is resent to a device that was unreachable."""
DELIVERY_BYTES_S: Final = 2_500_000
"""Total delivery rate to all local devices (20 Mbit/s), so that remote sites cannot saturate this site's network."""
DELIVERY_BYTES_MAX: Final = 60 * 1024
"""Maximum size of one delivery to a device: a single part of a call, so urgent messages can overtake it."""


class DeviceDelivery(NamedTuple):
    """Gateway command: deliver messages to a local device, then call `SiteImporter.on_delivery_result`."""

    device: str
    messages: list[SiteMessage]


class InterestChanges(NamedTuple):
    """The changes to make at the backbone after the local subscription interests have changed."""

    subscribe: list[str]
    unsubscribe: list[str]
    publish: list[SiteMessage]
    """Retained messages that announce this site's subscription interests to remote sites."""


class _LocalSubscriber:
    """A local device that subscribes to remote sites."""

    def __init__(self) -> None:
        self.interest = SubscriptionInterest(())
        self.matchers: list[Callable[[str], object]] = []
        self.outbox = ConflatingOutbox()
        self.is_busy = False
        """Whether a delivery to the device is still unconfirmed."""
        self.not_before_ns = 0


class SiteImporter:
    """Imports the messages of remote sites that this site's devices subscribe to.

    Args:
        site: This site's name.
        device: This gateway's device id.
        boot: A token that is unique to each start of this gateway.
    """

    def __init__(self, site: str, device: str, boot: str) -> None:
        self._site = site
        self._device = device
        self._boot = boot
        self._serial = 0
        self._devices: dict[str, _LocalSubscriber] = {}
        self._filters: tuple[str, ...] = ()
        """The union of all local devices' topic filters."""
        self._subscribed: set[str] = set()
        self._published: dict[str, SubscriptionInterest] = {}
        """The interest last published to each remote site."""
        self._repeat_ns = 0
        self._cache = LastValueCache()
        self._bucket = TokenBucket(DELIVERY_BYTES_S, DELIVERY_BYTES_S)
        self._receivers: dict[str, list[_LocalSubscriber]] = {}
        """Cache of the matching devices for each topic; cleared when the interests change."""

    @property
    def is_idle(self) -> bool:
        """Whether no local device subscribes to a remote site."""
        return not self._devices

    @property
    def subscribed(self) -> list[str]:
        """The filters that this site has subscribed to at the backbone."""
        return sorted(self._subscribed)

    def restart(self, asked: Iterable[str] = ()) -> None:
        """Reset the backbone state for a new connection.

        `asked` names the remote sites that still hold an interest of this gateway, so that it can be withdrawn.
        """
        self._filters = ()
        self._subscribed.clear()
        self._published = dict.fromkeys(asked, SubscriptionInterest(()))
        self._repeat_ns = 0

    def withdraw(self) -> list[SiteMessage]:
        """Return the messages that withdraw this gateway's interests from all remote sites."""
        asked, self._published = self._published, {}
        return [self._message(site, b"") for site in asked]

    def update(self, interests: Mapping[str, SubscriptionInterest], now_ns: int) -> InterestChanges:
        """Replace the interests of all local devices, and return the resulting changes at the backbone."""
        for name in self._devices.keys() - interests.keys():
            del self._devices[name]
        for name, interest in interests.items():
            known_device = self._devices.get(name)
            if known_device is None or known_device.interest != interest:
                self._set_interest(name, interest, now_ns)
        every = (
            topic_filter
            for device in self._devices.values()
            for topic_filter in device.interest.filters
        )
        filters = tuple(dict.fromkeys(every))
        before = needed = self._subscribed
        if filters != self._filters:
            needed = merge_overlapping(
                topic_filter for topic_filter in filters if topic_filter != ALL_SUMMARIES
            )
            needed |= {ALL_SUMMARIES}.intersection(filters)  # duplicate summaries are harmless
            self._filters, self._subscribed = filters, needed
            self._receivers.clear()
            self._cache.keep_only(list(filters))
        return InterestChanges(
            sorted(needed - before),
            list(before - needed),
            self._interests_to_publish(filters, now_ns),
        )

    def _set_interest(self, name: str, interest: SubscriptionInterest, now_ns: int) -> None:
        device = self._devices.setdefault(name, _LocalSubscriber())
        device.interest = interest
        device.matchers = [topic_matcher(topic_filter) for topic_filter in interest.filters]
        self._receivers.clear()
        self._queue_full_state(device, now_ns)

    def _queue_full_state(self, device: _LocalSubscriber, now_ns: int) -> None:
        """Queue the full cached state for a device. The device discards values that it already has."""
        for topic_filter in device.interest.filters:
            for message in self._cache.matching(topic_filter, now_ns):
                device.outbox.put(message, now_ns)

    def _interests_to_publish(self, filters: tuple[str, ...], now_ns: int) -> list[SiteMessage]:
        """Return the interests to publish: the changed ones, or all of them when the periodic refresh is due."""
        by_site: dict[str, list[str]] = {}
        for topic_filter in filters:
            site = remote_site_of(topic_filter, self._site)
            if site not in {None, "+"}:
                assert site is not None
                by_site.setdefault(site, []).append(topic_filter)
        repeats = now_ns >= self._repeat_ns
        if repeats:
            self._repeat_ns = now_ns + REPEAT_MS * MS
        messages = []
        for site in self._published.keys() - by_site.keys():
            del self._published[site]
            messages.append(self._message(site, b""))
        for site, site_filters in by_site.items():
            interest = self._published.get(site)
            chosen = tuple(sorted(site_filters))
            if (
                len(chosen) > FILTERS_MAX
            ):  # request everything; the broker applies our subscriptions
                chosen = (f"{PREFIX}{site}/#",)
            if interest is None or interest.filters != chosen:
                self._serial += 1
                interest = self._published[site] = SubscriptionInterest(
                    chosen, f"{self._boot}-{self._serial}"
                )
            elif not repeats:
                continue
            messages.append(self._message(site, msgspec.json.encode(interest)))
        return messages

    def _message(self, site: str, payload: bytes) -> SiteMessage:
        return SiteMessage(wanted_by_topic(site, self._site, self._device), payload)

    def on_message(self, message: SiteMessage, now_ns: int) -> None:
        """Cache a message from a remote site, and queue it for the devices whose filters match."""
        receivers = self._receivers.get(message.topic)
        if receivers is None:
            receivers = [
                device
                for device in self._devices.values()
                if any(matches(message.topic) for matches in device.matchers)
            ]
            remember(self._receivers, message.topic, receivers)
        if receivers and self._cache.put(message, now_ns):
            for device in receivers:
                device.outbox.put(message, now_ns)

    def take(self, now_ns: int) -> list[DeviceDelivery]:
        """Return the deliveries to start now, within the rate limit (a token bucket)."""
        deliveries = []
        self._bucket.refill(now_ns / 1e9)
        for name, device in list(self._devices.items()):
            if device.is_busy or not device.outbox or now_ns < device.not_before_ns:
                continue
            messages = device.outbox.take(now_ns, min(DELIVERY_BYTES_MAX, self._bucket.tokens))
            if messages:
                device.is_busy = True
                self._bucket.spend(sum(message.size_bytes for message in messages))
                self._devices[name] = self._devices.pop(name)  # round robin: move to the back
                deliveries.append(DeviceDelivery(name, messages))
        return deliveries

    def on_delivery_result(self, name: str, now_ns: int, *, arrived: bool) -> None:
        """Record the result of a delivery. After a failure, the device is resent the full state."""
        device = self._devices.get(name)
        if device is None:
            return
        device.is_busy = False
        if not arrived:
            device.not_before_ns = now_ns + RETRY_MS * MS
            device.outbox.clear()
            self._queue_full_state(device, now_ns)

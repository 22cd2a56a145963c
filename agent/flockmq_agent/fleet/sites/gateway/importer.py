"""What the devices of a site want to know of other sites, and get; no I/O.

The wishes of all devices are joined: each asked site learns them once, and sends everything once. The answers go to
those devices that want them. The newest state of each topic is kept for devices that ask later, and for one that was
out of reach. Readings are passed on once: the next one replaces a lost one, and who counts them must not get any twice.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple

import msgspec

from flockmq_agent.fleet.sites.filter_merging import without_overlaps
from flockmq_agent.fleet.sites.gateway.exporter import VALID_MS
from flockmq_agent.fleet.sites.gateway.outbox import Message, Outbox
from flockmq_agent.fleet.sites.gateway.state_cache import Latest
from flockmq_agent.fleet.sites.messages import (
    ALL_SUMMARIES,
    FILTERS_MAX,
    PREFIX,
    Wanted,
    asked_site,
    wanted_by_topic,
)
from flockmq_broker.mesh.limits import MS, RETAINED_ENTRIES_MAX
from flockmq_broker.topics.topic_names import topic_matcher

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping

__all__ = ["Asking", "Hand", "Wishes"]

REPEAT_MS: Final = VALID_MS // 3
RETRY_MS: Final = 1_000
"""Pause before a device that could not be reached gets everything again."""
HANDED_BYTES_S: Final = 2_500_000
"""What all devices together get in a second, so that other sites cannot fill the network of this one: 20 Mbit/s."""
HAND_BYTES_MAX: Final = 60 * 1024
"""What a device gets at once: one part of a call, which urgent messages can overtake."""


class Hand(NamedTuple):
    """Messages for a device that wants them. Call `Asking.handed` afterwards."""

    device: str
    messages: list[Message]


class Wishes(NamedTuple):
    """What has to change at the backbone."""

    subscribe: list[str]
    unsubscribe: list[str]
    publish: list[Message]
    """Retained: what this site wants of others."""


class _Device:
    """A device that wants something."""

    def __init__(self) -> None:
        self.wanted = Wanted(())
        self.matchers: list[Callable[[str], object]] = []
        self.outbox = Outbox()
        self.is_busy = False
        """Whether it has not confirmed the last messages."""
        self.not_before_ns = 0


class Asking:
    """What one site wants of the others.

    Args:
        site: This site.
        device: This gateway.
        boot: Differs after each start of this gateway.
    """

    def __init__(self, site: str, device: str, boot: str) -> None:
        self._site = site
        self._device = device
        self._boot = boot
        self._serial = 0
        self._devices: dict[str, _Device] = {}
        self._filters: tuple[str, ...] = ()
        """What the devices want."""
        self._subscribed: set[str] = set()
        self._wanted: dict[str, Wanted] = {}
        """By site, as it was published."""
        self._repeat_ns = 0
        self._latest = Latest()
        self._room_bytes = float(HANDED_BYTES_S)
        self._filled_ns = 0
        self._receivers: dict[str, list[_Device]] = {}
        """By topic, until the wishes change."""

    @property
    def is_idle(self) -> bool:
        """Whether no device wants anything."""
        return not self._devices

    @property
    def subscribed(self) -> list[str]:
        """The filters that this site has subscribed to at the backbone."""
        return sorted(self._subscribed)

    def restart(self, asked: Iterable[str] = ()) -> None:
        """Forget what the backbone knows, except which sites this gateway has asked: the connection is new."""
        self._filters = ()
        self._subscribed.clear()
        self._wanted = dict.fromkeys(asked, Wanted(()))
        self._repeat_ns = 0

    def withdraw(self) -> list[Message]:
        """Return what tells all asked sites that this gateway wants nothing any more."""
        asked, self._wanted = self._wanted, {}
        return [self._message(site, b"") for site in asked]

    def update(self, wants: Mapping[str, Wanted], now_ns: int) -> Wishes:
        """Take in what each device wants now, and return what follows from that for the backbone."""
        for name in self._devices.keys() - wants.keys():
            del self._devices[name]
        for name, wanted in wants.items():
            known = self._devices.get(name)
            if known is None or known.wanted != wanted:
                self._change(name, wanted, now_ns)
        every = (each for device in self._devices.values() for each in device.wanted.filters)
        filters = tuple(dict.fromkeys(every))
        before = needed = self._subscribed
        if filters != self._filters:
            needed = without_overlaps(each for each in filters if each != ALL_SUMMARIES)
            needed |= {ALL_SUMMARIES}.intersection(filters)  # a summary may arrive twice
            self._filters, self._subscribed = filters, needed
            self._receivers.clear()
            self._latest.keep_only(list(filters))
        return Wishes(
            sorted(needed - before), list(before - needed), self._changed_wishes(filters, now_ns)
        )

    def _change(self, name: str, wanted: Wanted, now_ns: int) -> None:
        device = self._devices.setdefault(name, _Device())
        device.wanted = wanted
        device.matchers = [topic_matcher(each) for each in wanted.filters]
        self._receivers.clear()
        self._fill(device, now_ns)

    def _fill(self, device: _Device, now_ns: int) -> None:
        """Queue the whole state for a device. It knows what it has got before."""
        for topic_filter in device.wanted.filters:
            for message in self._latest.matching(topic_filter, now_ns):
                device.outbox.put(message, now_ns)

    def _changed_wishes(self, filters: tuple[str, ...], now_ns: int) -> list[Message]:
        """Return what to tell the asked sites: what has changed, or everything when it is time to repeat it."""
        by_site: dict[str, list[str]] = {}
        for each in filters:
            site = asked_site(each, self._site)
            if site not in {None, "+"}:
                assert site is not None
                by_site.setdefault(site, []).append(each)
        repeats = now_ns >= self._repeat_ns
        if repeats:
            self._repeat_ns = now_ns + REPEAT_MS * MS
        messages = []
        for site in self._wanted.keys() - by_site.keys():
            del self._wanted[site]
            messages.append(self._message(site, b""))
        for site, wanted in by_site.items():
            known = self._wanted.get(site)
            chosen = tuple(sorted(wanted))
            if len(chosen) > FILTERS_MAX:  # the broker picks what this site has subscribed to
                chosen = (f"{PREFIX}{site}/#",)
            if known is None or known.filters != chosen:
                self._serial += 1
                known = self._wanted[site] = Wanted(chosen, f"{self._boot}-{self._serial}")
            elif not repeats:
                continue
            messages.append(self._message(site, msgspec.json.encode(known)))
        return messages

    def _message(self, site: str, payload: bytes) -> Message:
        return Message(wanted_by_topic(site, self._site, self._device), payload)

    def on_message(self, message: Message, now_ns: int) -> None:
        """Take in a message of another site, and queue it for the devices that want it."""
        receivers = self._receivers.get(message.topic)
        if receivers is None:
            if len(self._receivers) >= RETAINED_ENTRIES_MAX:
                self._receivers.clear()
            receivers = self._receivers[message.topic] = [
                device
                for device in self._devices.values()
                if any(matches(message.topic) for matches in device.matchers)
            ]
        if receivers and self._latest.put(message, now_ns):
            for device in receivers:
                device.outbox.put(message, now_ns)

    def take(self, now_ns: int) -> list[Hand]:
        """Return what to pass to devices now."""
        hands = []
        filled = self._room_bytes + (now_ns - self._filled_ns) / 1e9 * HANDED_BYTES_S
        self._room_bytes, self._filled_ns = min(HANDED_BYTES_S, filled), now_ns
        for name, device in list(self._devices.items()):
            if device.is_busy or not device.outbox or now_ns < device.not_before_ns:
                continue
            messages = device.outbox.take(now_ns, min(HAND_BYTES_MAX, self._room_bytes))
            if messages:
                device.is_busy = True
                self._room_bytes -= sum(message.size_bytes for message in messages)
                self._devices[name] = self._devices.pop(name)  # the others come first next time
                hands.append(Hand(name, messages))
        return hands

    def handed(self, name: str, now_ns: int, *, arrived: bool) -> None:
        """Continue with a device, which has confirmed the last messages or could not be reached."""
        device = self._devices.get(name)
        if device is None:
            return
        device.is_busy = False
        if not arrived:
            device.not_before_ns = now_ns + RETRY_MS * MS
            device.outbox.clear()
            self._fill(device, now_ns)

"""Audits the delivery of obstacle events independently of the mesh: who received each, when, and how often.

A device has one or more lives; a kill ends a life and a restart begins the next. For each obstacle event, the ledger
stores when it was published and acknowledged, and when it arrived at each device in each life: either as news (a normal
delivery), or when the device rebuilt its state (`rebuild`). The figures are defined as follows:

    missing      acknowledged events that a device did not receive in any life
    expired      missing events whose lifetime is over, so they can no longer arrive
    duplicated   events that arrived as news at a device that had already received them as news, in any life
    healed       the time when every device, in its life at the end of a fault, had all events acknowledged before
                 that end, or the events it lacked had expired; a device's own events are excluded, since it knows them
    subscribers  time from publishing to arrival as news, for devices that were connected throughout; otherwise `late`
    latency      for the same events, the time until the device's state had them, which a preview can make shorter
    catching up  the latencies of events that were under way within CATCH_UP_NS after a fault began or ended, or a link
                 went up or down; all others are `steady`

The records of one device arrive in order, but records of different devices do not. So figures that involve several
devices are evaluated LAG_NS later. Times are monotonic nanoseconds, and an event's key is never reused. Events are
removed some time after they have expired, but missing events stay counted. Events that were never acknowledged are
ignored.
"""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass, field
from typing import Final

from flockmq.cli.apps.city.measure.partitions import LinkTracker, Separation
from flockmq.cli.apps.city.measure.percentiles import PercentileHistogram

LAG_NS: Final = 2_000_000_000
"""Evaluation delay. Records are read every 20 ms, but a device that is starved of CPU may report a second late."""
CATCH_UP_NS: Final = 3_000_000_000
"""How long a fault or a new link keeps devices busy with starts, handshakes and backlogs. An estimate."""
DISTURBANCES_MAX: Final = 256
"""Remembered faults and changes of links; far more than happen within LAG_NS and CATCH_UP_NS."""
FORGET_NS: Final = 30_000_000_000
"""How long an event is kept after its expiry: longer than any fault of the demo."""


@dataclass(slots=True)
class _Event:
    origin: str
    seen_ns: int
    published_ns: int | None = None
    acknowledged_ns: int | None = None
    news: dict[str, int] = field(default_factory=dict)
    previews: dict[str, int] = field(default_factory=dict)
    first_seen_ns: dict[tuple[str, int], int] = field(default_factory=dict)


@dataclass(slots=True)
class FaultRecord:
    """A fault and its end.

    Attributes:
        kind: `kill` or `cut`.
        window: The devices that were separated, and when.
        lives: The life of each device at the end of the fault.
        healed_ns: When all devices had all events; None if not yet.
    """

    kind: str
    window: Separation
    lives: dict[str, int] = field(default_factory=dict)
    healed_ns: int | None = None

    @property
    def name(self) -> str:
        """The kind, and for a kill the device."""
        return " ".join([self.kind, *self.window.group]) if self.kind == "kill" else self.kind


class EventLedger:
    """The events of one run.

    Args:
        devices: All devices of the fleet.
        ttl_ns: Lifetime of an event.
    """

    def __init__(self, devices: tuple[str, ...], ttl_ns: int) -> None:
        self.links = LinkTracker()
        self.faults: list[FaultRecord] = []
        self.latency = PercentileHistogram()
        self.subscribers = PercentileHistogram()
        self.steady = PercentileHistogram()
        self.catching_up = PercentileHistogram()
        self._disturbed_ns: deque[int] = deque(maxlen=DISTURBANCES_MAX)
        self.late = PercentileHistogram()
        self.published = self.delivered = self.duplicated = self.rebuilt = 0
        self._devices = devices
        self._ttl_ns = ttl_ns
        self._events: dict[str, _Event] = {}
        self._lives = dict.fromkeys(devices, 0)
        self._unclassified: deque[tuple[str, str, int]] = deque()  # key, device, applied_ns
        self._missing_forgotten = 0
        self._alone = Separation(frozenset(), 0)

    # Input.

    def link_changed(self, device: str, peer: str, at_ns: int, *, up: bool) -> None:
        """Record that one end of a link went up or down."""
        self.links.changed(device, peer, at_ns, up=up)
        self._disturbed_ns.append(at_ns)
        for fault in self.faults:
            fault.window.update(self.links)

    def on_all_linked(self, at_ns: int) -> None:
        """Record that all links are up for the first time. Until then, all devices are treated as separated."""
        self._alone.end_ns = self._alone.joined_ns = at_ns

    def acknowledged(self, key: str, origin: str, published_ns: int, acknowledged_ns: int) -> None:
        """Record that the mesh acknowledged an event."""
        event = self._event(key, origin, published_ns)
        if event.acknowledged_ns is None:
            self.published += 1
            event.published_ns, event.acknowledged_ns = published_ns, acknowledged_ns

    def applied(self, device: str, key: str, origin: str, at_ns: int, *, rebuild: bool) -> None:
        """Record that another device received an event."""
        event = self._event(key, origin, at_ns)
        event.first_seen_ns.setdefault((device, self._lives[device]), at_ns)
        if rebuild:
            self.rebuilt += 1
        elif device in event.news:
            self.duplicated += 1
        else:
            event.news[device] = at_ns
            self.delivered += 1
            self._unclassified.append((key, device, at_ns))

    def previewed(self, device: str, key: str, origin: str, at_ns: int) -> None:
        """Record that another device's state got an event ahead of its delivery."""
        self._event(key, origin, at_ns).previews.setdefault(device, at_ns)

    def killed(self, device: str, at_ns: int) -> FaultRecord:
        """Record the end of a device's life."""
        self.links.forget(device)
        return self._add_fault("kill", frozenset({device}), at_ns)

    def cut(self, group: frozenset[str], at_ns: int) -> FaultRecord:
        """Record that the fleet is split into a group and the rest."""
        return self._add_fault("cut", group, at_ns)

    def end_fault(self, fault: FaultRecord, at_ns: int) -> None:
        """Record the end of a partition, or the restart of a killed device."""
        if fault.kind == "kill":
            for device in fault.window.group:
                self._lives[device] += 1
        fault.lives = dict(self._lives)
        fault.window.end_ns = at_ns
        self._disturbed_ns.append(at_ns)
        fault.window.update(self.links)

    # Results.

    def is_healed(self, now_ns: int) -> bool:
        """Return whether all faults are healed, according to the records so far."""
        open_faults = (fault for fault in self.faults if fault.healed_ns is None)
        return all(self._healed_ns(fault, now_ns) is not None for fault in open_faults)

    def evaluate(self, now_ns: int) -> list[FaultRecord]:
        """Evaluate records older than LAG_NS; call about once a second. Return the faults newly found healed."""
        healed = self._decide(now_ns - LAG_NS)
        self._forget(now_ns - self._ttl_ns - FORGET_NS)
        return healed

    def finish(self, now_ns: int) -> list[FaultRecord]:
        """Evaluate everything, after the last record. Return the faults newly found healed."""
        return self._decide(now_ns)

    def published_ns(self, key: str) -> int | None:
        """Return when an event was published; None if its device has not reported it."""
        event = self._events.get(key)
        return None if event is None else event.published_ns

    def missing(self) -> int:
        """Return the number of missing events, summed over all devices."""
        return self._missing_forgotten + sum(map(self._missing_count, self._events.values()))

    def expired(self, now_ns: int) -> int:
        """Return how many of the missing events have expired."""
        over = (
            event
            for event in self._events.values()
            if event.published_ns is not None and event.published_ns + self._ttl_ns <= now_ns
        )
        return self._missing_forgotten + sum(map(self._missing_count, over))

    def healed_ms(self, fault: FaultRecord) -> float | None:
        """Return the time from the end of a fault until it was healed; None if it is not."""
        if fault.healed_ns is None or fault.window.end_ns is None:
            return None
        return (fault.healed_ns - fault.window.end_ns) / 1e6

    # Internal.

    def _decide(self, before_ns: int) -> list[FaultRecord]:
        while self._unclassified and self._unclassified[0][2] <= before_ns:
            self._classify(*self._unclassified.popleft())
        open_faults = [fault for fault in self.faults if fault.healed_ns is None]
        for fault in open_faults:
            fault.healed_ns = self._healed_ns(fault, before_ns)
        return [fault for fault in open_faults if fault.healed_ns is not None]

    def _event(self, key: str, origin: str, at_ns: int) -> _Event:
        event = self._events.get(key)
        if event is None:
            event = self._events[key] = _Event(origin, at_ns)
        return event

    def _add_fault(self, kind: str, group: frozenset[str], at_ns: int) -> FaultRecord:
        fault = FaultRecord(kind, Separation(group, at_ns))
        self.faults.append(fault)
        self._disturbed_ns.append(at_ns)
        return fault

    def _classify(self, key: str, device: str, applied_ns: int) -> None:
        event = self._events.get(key)
        if event is None or event.published_ns is None:
            return  # never acknowledged, so its publish time is unknown
        windows = [self._alone, *(fault.window for fault in self.faults)]
        apart = any(
            window.overlaps(event.origin, device, event.published_ns, applied_ns)
            for window in windows
        )
        (self.late if apart else self.subscribers).add(applied_ns - event.published_ns)
        if not apart:
            latency_ns = (
                min(applied_ns, event.previews.get(device, applied_ns)) - event.published_ns
            )
            self.latency.add(latency_ns)
            since_ns = event.published_ns - CATCH_UP_NS
            is_disturbed = any(since_ns < at_ns <= applied_ns for at_ns in self._disturbed_ns)
            (self.catching_up if is_disturbed else self.steady).add(latency_ns)

    def _healed_ns(self, fault: FaultRecord, before_ns: int) -> int | None:
        """Return when a fault was healed; None if not yet. All records up to `before_ns` have been read."""
        over_ns = fault.window.end_ns
        if over_ns is None or over_ns > before_ns:
            return None
        healed_ns = over_ns
        for event in self._events.values():
            acknowledged_ns, published_ns = event.acknowledged_ns, event.published_ns
            if acknowledged_ns is None or published_ns is None or acknowledged_ns > over_ns:
                continue
            expired_ns = published_ns + self._ttl_ns
            if expired_ns <= over_ns:
                continue
            for device in self._devices:
                if device != event.origin:
                    known_ns = event.first_seen_ns.get((device, fault.lives[device]))
                    if known_ns is None and expired_ns > before_ns:
                        return None
                    healed_ns = max(healed_ns, known_ns or expired_ns)
        return healed_ns

    def _missing_count(self, event: _Event) -> int:
        if event.acknowledged_ns is None:
            return 0
        have = {device for device, _ in event.first_seen_ns}
        return sum(device != event.origin and device not in have for device in self._devices)

    def _forget(self, seen_before_ns: int) -> None:
        """Drop events that expired long ago. `_events` is ordered by the time at which each was first seen."""
        if any(fault.window.end_ns is None for fault in self.faults):
            return
        while self._events:
            key, event = next(iter(self._events.items()))
            if event.seen_ns >= seen_before_ns:
                return
            self._missing_forgotten += self._missing_count(event)
            del self._events[key]

"""A read-only view of a remote site for the live page: a second `World`, fed with that site's messages.

Heartbeats show whether the site is reachable. While none arrive, the view's clock is frozen, so the site's devices keep
their last state instead of all appearing lost. When a site is opened again, its previous state is shown until the next
heartbeat arrives.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from flockmq.features.sites.messages import PREFIX, decode_summary, summary_topic
from flockmq_agent.fleet.settings.halls import Halls
from flockmq_agent.world.reducer import World
from flockmq_broker.api.node import MS, wall_ms_of
from flockmq_broker.api.topics import Delivered, classify, delivery_policy, parse

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator

    from flockmq.features.sites.gateway.outbox import SiteMessage
    from flockmq_agent.world.snapshot import Snapshot

PAUSE_NS: Final = 3_000 * MS
"""The view's clock freezes after this long without a heartbeat. Each device sends a heartbeat at least every three
seconds, and counts as lost after four."""
COMPLETE_NS: Final = 3_000 * MS
"""Time after the first heartbeat by which a heartbeat of every device has arrived."""
SILENT_NS: Final = 10_000 * MS
"""A site without a heartbeat for this long is reported as silent. A new gateway takes over within five seconds."""


class RemoteSiteView:
    """The view of one remote site. It implements the parts of `World` and `BrokerNode` that a page uses.

    Args:
        name: The site's name.
        current: Returns topic, payload and QoS of the cached remote values that match a filter.
        now_ns: Returns monotonic time.
        clock: Returns the hybrid clock.
    """

    def __init__(
        self,
        name: str,
        current: Callable[[str], Iterable[tuple[str, bytes, int]]],
        now_ns: Callable[[], int],
        clock: Callable[[], int],
    ) -> None:
        self.name = name
        self._current = current
        self._now_ns = now_ns
        self._clock = clock
        self._world = World(name, "")
        self._halls = Halls(self._world)
        self._next: World | None = None
        """The world being rebuilt since `begin`. It replaces the shown world at the first heartbeat, and is None
        afterwards."""
        self.received = 0
        """How many messages have arrived."""
        self._began_ns = 0
        self._returned_ns = 0
        """When heartbeats resumed after a silence."""
        self._last_seen_ns = 0
        """When the newest heartbeat arrived; 0: none yet."""
        self._written_ms = 0
        """When the site's summary was written, by the fleet's time; 0: there is none."""
        self._deliver: list[Callable[[list[Delivered]], None]] = []

    # The `World` interface of a page.

    def snapshot(self) -> Snapshot:
        """Return a snapshot of the remote site's world."""
        return self._world.snapshot()

    def shown_ns(self, now_ns: int) -> int:
        """Return the monotonic time that the snapshot represents. It stays frozen while the site is silent."""
        is_silent = self._last_seen_ns and now_ns - self._last_seen_ns > PAUSE_NS
        return self._last_seen_ns if is_silent else now_ns

    def silent_since_ms(self, now_ns: int) -> int | None:
        """Return when the site was last seen, in monotonic milliseconds; None if it is not silent.

        0 means never. The time of the site's summary, which the broker retains, counts as well as the last heartbeat.
        """
        if now_ns - max(self._last_seen_ns, self._began_ns) <= SILENT_NS:
            return None
        written_ms = 0
        if self._written_ms:
            written_ms = now_ns // MS - (wall_ms_of(self._clock()) - self._written_ms)
        return max(self._last_seen_ns // MS, written_ms)

    def is_complete(self, now_ns: int) -> bool:
        """Return whether heartbeats have been arriving for long enough to know all of the site's devices."""
        is_live = self._next is None and now_ns - self._last_seen_ns <= PAUSE_NS
        return is_live and now_ns - self._returned_ns >= COMPLETE_NS

    # The `BrokerNode` interface of a page.

    def subscribe(self, deliver: Callable[[list[Delivered]], None], **_: bool) -> None:
        """Register a callback for all incoming messages."""
        self._deliver.append(deliver)

    def unsubscribe(self, deliver: Callable[[list[Delivered]], None]) -> None:
        """Remove a callback, if it is registered."""
        self._deliver = [callback for callback in self._deliver if callback != deliver]

    def newest_event(self, _origin: str, _topic: str) -> tuple[bytes, int] | None:
        """Return None, since no event of a remote site arrives ahead of the others."""
        return None

    @property
    def ingress(self) -> RemoteSiteView:
        """This view, which has the initial values of a subscription itself."""
        return self

    def retained_matching(self, topic_filter: str) -> Iterator[tuple[str, bytes, int]]:
        """Yield topic, payload and QoS of retained values and obstacles; `#` means the whole site."""
        whole = f"{PREFIX}{self.name}/#"
        for topic, payload, qos in self._current(whole if topic_filter == "#" else topic_filter):
            if _is_state(topic, payload) or classify(topic).name == "obstacle":
                yield topic, payload, qos

    def retained_entry(self, _topic: str) -> None:
        """Return None, since this device does not store the retained values of other sites."""

    # Messages.

    def begin(self) -> None:
        """Start rebuilding the world, because a page has opened the site and the full state will be resent."""
        self._began_ns = self._now_ns()
        self._next = World(self.name, "")
        self._halls = Halls(self._next)
        if not self._last_seen_ns:
            self._world = self._next

    def receive(self, messages: list[SiteMessage]) -> None:
        """Apply messages from the remote site, and pass them on to subscribers."""
        now_ns, batch = self._now_ns(), []
        is_live = False
        for topic, payload, _ in messages:
            if topic == summary_topic(self.name):
                summary = decode_summary(payload)
                self._written_ms = summary.at_ms if summary is not None else 0
                continue
            kind = classify(topic).name
            if kind == "model":
                # The manifests on `model/` are addressed to the site, and may be older than what its devices report.
                continue
            is_live = is_live or kind == "heartbeat"
            self.received += 1
            origin = parse(topic).get("device", "")
            is_state = _is_state(topic, payload)
            batch.append(Delivered(origin, 0, self.received, 0, topic, payload, is_state, False))  # noqa: FBT003 - `Delivered` is built by position, as in the mesh
        if is_live:
            self._note_heartbeat(now_ns)
        self._halls.hear(batch)
        (self._next or self._world).apply_batch(batch, now_ns)
        for deliver in self._deliver:
            deliver(batch)

    def _note_heartbeat(self, now_ns: int) -> None:
        if self._next is not None:
            self._world, self._next = self._next, None
            self._returned_ns = now_ns
        elif now_ns - self._last_seen_ns > PAUSE_NS:
            self._returned_ns = now_ns
            self._world.liveness.exclude_pause(now_ns - self._last_seen_ns, now_ns)
        self._last_seen_ns = now_ns

    def expire(self, now_ns: int) -> None:
        """Remove expired entries from the world."""
        self._world.expire_until(self.shown_ns(now_ns))


def _is_state(topic: str, payload: bytes) -> bool:
    """Return whether a message is retained."""
    return delivery_policy(topic, payload, 1, True).retained  # noqa: FBT003 - `delivery_policy` takes its arguments by position

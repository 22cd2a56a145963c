"""What this device is told of another site while somebody looks at it: a second world, and its topics.

Heartbeats show whether the site is heard. While none arrive, time stands still in this world: its devices stay as they
were last heard, and do not all seem to be lost. A site that is looked at again is shown as it was, until it is heard.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from flockmq_agent.fleet.sites.messages import PREFIX, decode_summary, summary_topic
from flockmq_agent.world.reducer import World
from flockmq_broker.mesh.clock import wall_ms_of
from flockmq_broker.mesh.limits import MS
from flockmq_broker.topics.contract import classify, parse, place
from flockmq_broker.topics.delivered import Delivered

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator

    from flockmq_agent.fleet.sites.gateway.outbox import Message
    from flockmq_agent.world.snapshot import Snapshot

__all__ = ["OtherSite"]

PAUSE_NS: Final = 3_000 * MS
"""Time stands still after this silence. Heartbeats of each device come every three seconds or more often, and a device
counts as lost after four."""
COMPLETE_NS: Final = 3_000 * MS
"""Each device has been heard within this time after the first one."""
SILENT_NS: Final = 10_000 * MS
"""A site that was not heard for so long is reported as silent: a new gateway takes over within five seconds."""


class OtherSite:
    """Another site. It has what a page needs of a world and of a node.

    Args:
        name: The site.
        current: Returns topic, payload and QoS of what is known of other sites now.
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
        self._next: World | None = None
        """What has arrived since somebody looks again; None once the site was heard."""
        self.received = 0
        """How many messages have arrived."""
        self._began_ns = 0
        self._returned_ns = 0
        """When it was heard again after a silence."""
        self._heard_ns = 0
        """When the newest heartbeat arrived; 0: none yet."""
        self._written_ms = 0
        """When the site's summary was written, by the fleet's time; 0: there is none."""
        self._deliver: list[Callable[[list[Delivered]], None]] = []

    # What a page needs of a world.

    def snapshot(self) -> Snapshot:
        """Return what is known of the site."""
        return self._world.snapshot()

    def shown_ns(self, now_ns: int) -> int:
        """Return the monotonic time of which the snapshot is."""
        is_silent = self._heard_ns and now_ns - self._heard_ns > PAUSE_NS
        return self._heard_ns if is_silent else now_ns

    def silent_since_ms(self, now_ns: int) -> int | None:
        """Return since when the site is silent, in monotonic milliseconds; None: it is not.

        0 means that it was never heard. A site's summary remains at the broker, and says when it was written.
        """
        if now_ns - max(self._heard_ns, self._began_ns) <= SILENT_NS:
            return None
        written_ms = 0
        if self._written_ms:
            written_ms = now_ns // MS - (wall_ms_of(self._clock()) - self._written_ms)
        return max(self._heard_ns // MS, written_ms)

    def is_complete(self, now_ns: int) -> bool:
        """Return whether the site is heard, and for long enough to know all its devices."""
        is_heard = self._next is None and now_ns - self._heard_ns <= PAUSE_NS
        return is_heard and now_ns - self._returned_ns >= COMPLETE_NS

    # What a page needs of a node.

    def subscribe(self, deliver: Callable[[list[Delivered]], None]) -> None:
        """Pass on all messages that arrive."""
        self._deliver.append(deliver)

    def retained_matching(self, topic_filter: str) -> Iterator[tuple[str, bytes, int]]:
        """Yield topic, payload and QoS of retained values and obstacles; `#` means the whole site."""
        whole = f"{PREFIX}{self.name}/#"
        for topic, payload, qos in self._current(whole if topic_filter == "#" else topic_filter):
            if _is_state(topic, payload) or classify(topic).name == "obstacle":
                yield topic, payload, qos

    # Messages.

    def begin(self) -> None:
        """Expect the whole state again: somebody looks from now on."""
        self._began_ns = self._now_ns()
        self._next = World(self.name, "")
        if not self._heard_ns:
            self._world = self._next

    def receive(self, messages: list[Message]) -> None:
        """Take in messages of the site."""
        now_ns, batch = self._now_ns(), []
        is_heard = False
        for topic, payload, _ in messages:
            if topic == summary_topic(self.name):
                summary = decode_summary(payload)
                self._written_ms = summary.at_ms if summary is not None else 0
                continue
            kind = classify(topic).name
            if kind == "model":
                continue  # the backbone has those for the site, which may be older than what its devices say
            is_heard = is_heard or kind == "heartbeat"
            self.received += 1
            origin = parse(topic).get("device", "")
            is_state = _is_state(topic, payload)
            batch.append(Delivered(origin, 0, self.received, 0, topic, payload, is_state, False))  # noqa: FBT003 - as the mesh makes them
        if is_heard:
            self._note_heartbeat(now_ns)
        (self._next or self._world).apply_batch(batch, now_ns)
        for deliver in self._deliver:
            deliver(batch)

    def _note_heartbeat(self, now_ns: int) -> None:
        if self._next is not None:
            self._world, self._next = self._next, None
            self._returned_ns = now_ns
        elif now_ns - self._heard_ns > PAUSE_NS:
            self._returned_ns = now_ns
            self._world.liveness.exclude_pause(now_ns - self._heard_ns, now_ns)
        self._heard_ns = now_ns

    def expire(self, now_ns: int) -> None:
        """Remove what has expired."""
        self._world.expire_until(self.shown_ns(now_ns))


def _is_state(topic: str, payload: bytes) -> bool:
    """Return whether a message is retained."""
    return place(topic, payload, 1, True).retained  # noqa: FBT003 - as `place` is called everywhere

"""Chooses which devices to dial, for the topologies `static`, `ring`, `full` and `nearest`.

This module chooses names only; `discovery/neighbourhood.py` knows the addresses. It does no I/O: time and randomness
are passed in. All known devices form a circle, ordered by name. These rules keep the graph connected:

- In every topology a device dials its successor on the circle. If that does not answer, it also dials the first
  successor that does. So when all devices know all others that are up, the links contain a ring.
- Where views differ, a device dials known devices from which the mesh delivers nothing, one at a time. It keeps such a
  repair link, since it may be the only link between two partitions. So partitions merge as soon as one knows a device
  of the other. (A link that was dialled for another reason and connects the partitions may be closed once; its loss is
  then noticed, and it is dialled again and kept.)
- A link is closed only when every wanted link is up, and RELEASE_MS later, one at a time. By then any new device that
  was inserted into the ring has its own links too.
- Devices behind a network split are still dialled, in addition to their replacements, so their links return as soon as
  the network does.

In `ring` and `nearest`, a wireless device dials two wired ones, as its uplink and its spare (`uplink_plan.py`). While
both are near and answer, it stays off the circle, and adds only the repair links that it needs. A repair link that has
become a spare joins nothing, and is given up.

Ids must be unique. If two devices cannot reach each other at all, the next device on the circle is used instead; if no
device of one partition can reach any device of another, no choice helps. Sources: Chord (successor lists), HyParView
(few near links, some random ones), Kleinberg's small worlds (why long links shorten paths).
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, Literal, NamedTuple, Protocol, TypeAlias

from flockmq_broker.mesh.forwarding.uplink_plan import SHORT_MS
from flockmq_broker.mesh.limits import MS
from flockmq_broker.mesh.link.link_role import UNKNOWN, WIRED, WIRELESS

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Sequence

TopologyKind: TypeAlias = Literal["static", "ring", "full", "nearest"]

NEAR_MAX: Final = 16
"""Largest `near`. With FAR_MAX and the links that others dial, a device stays below its limit of 64 links."""
FAR_MAX: Final = 8
"""Largest `far`."""
FULL_MAX: Final = 32
"""In `full` each device dials this many successors on the circle and is dialled by as many: 64 links, the maximum. Up
to 33 devices the graph is complete."""
LEAF_LINKS: Final = 2
"""The links of a leaf: its uplink and a spare."""
AWAY_ON_CIRCLE_MAX: Final = 3
"""Maximum successors on the circle that are dialled although they do not answer. The value is an estimate."""
AWAY_REDIALLED_MAX: Final = 8
"""Maximum other devices that are still dialled after they went away: as many as one device has links, so that all
return after a network split. Each costs a SYN every 0.4 s, later every 5 s (flockmq_broker/server/links/dialler.py)."""
MENDS_MAX: Final = 8
"""Maximum repair links, which a device keeps because they may connect two partitions. Beyond that the oldest may be
closed, and is dialled again if it turns out to be needed. The value is an estimate."""
RELEASE_MS: Final = 30_000
"""How long a link must be unwanted before it is closed: several times what a new device needs to establish its own
links. The value is an estimate."""
UNWANTED_MAX: Final = 8
"""With more unwanted links than this, one is closed without waiting, as soon as all wanted links are up."""
NEARER_FACTOR: Final = 0.8
NEARER_MS: Final = 1.0
"""Hysteresis: a device must be nearer by a fifth and by a millisecond to replace a near link, so that jitter on a LAN
does not move links. Both values are estimates."""


class Randomness(Protocol):
    """The source of randomness; `random.Random(seed)` fits."""

    def random(self) -> float:
        """Return a number from 0 up to 1."""

    def choice(self, names: Sequence[str], /) -> str:
        """Return one of the names."""


class Candidate(NamedTuple):
    """A device that could be dialled."""

    name: str
    rtt_ms: float | None = None
    """Round trip; None: not measured yet."""
    away: bool = False
    """Whether the device has not answered for a while, although it was dialled or its address is known."""
    on_mesh: bool = True
    """Whether the device's messages arrive through the mesh, or it has had no time to send any yet."""
    medium: int = UNKNOWN
    """WIRED or WIRELESS, if its announcement or its hello has said so."""
    is_spare: bool = False
    """Whether there is a link to the device, and it is a leaf's spare."""
    is_late: bool = False
    """Whether there is a link to the device, and either end is short of CPU time."""


class Topology:
    """Chooses the links of one device.

    A device wants 2 links in `ring`, FULL_MAX in `full`, and near + far + 1 in `nearest`. It may have up to MENDS_MAX
    repair links in addition, and UNWANTED_MAX + 1 links that wait to be closed. On average, other devices dial it as
    often. It also dials up to AWAY_ON_CIRCLE_MAX (twice that in `ring`) plus AWAY_REDIALLED_MAX devices that do not
    answer. `static` dials all known devices.

    Args:
        device: This device's id.
        kind: The topology, as in the configuration.
        randomness: Chooses far links, and among devices that are not measured.
        near: Links to the nearest devices by round trip, in `nearest`.
        far: Links to other devices, chosen at random, in `nearest`.
    """

    def __init__(
        self,
        device: str,
        kind: TopologyKind,
        randomness: Randomness,
        *,
        near: int = 3,
        far: int = 2,
    ) -> None:
        self._device = device
        self._kind = kind
        self._randomness = randomness
        self._near = near
        self._far = far
        self.medium = UNKNOWN
        """This device's own medium. Unless it is WIRED or WIRELESS, the media of others do not count."""
        self.is_leaf = False
        """Whether this device relies on the links to `wired_names`, and stays off the circle."""
        self.wired_names: set[str] = set()
        """The wired devices that this wireless one has chosen."""
        self._dialled: dict[str, int | None] = {}
        """By dialled device: since when its link is unwanted; None if it is wanted."""
        self._near_names: set[str] = set()
        self._far_names: list[str] = []
        self._repair_names: list[str] = []
        """Repair links, which may connect two partitions, oldest first. The last may not be up yet."""
        self._order: dict[str, float] = {}
        """By candidate: a random sort key for unmeasured devices, so that not all devices dial them in the order of
        their ids."""

    def choose(
        self, candidates: Iterable[Candidate], links: Collection[str], now_ns: int
    ) -> frozenset[str]:
        """Return the devices to dial. The caller must close links that it dialled to any other device.

        Args:
            candidates: All known devices except this one.
            links: Names of the devices that are linked, whichever end dialled.
            now_ns: Monotonic time. The result does not depend on how often this method is called.
        """
        by_name = {candidate.name: candidate for candidate in candidates}
        circle = self._circle(by_name)
        if self._kind == "static":
            return frozenset(by_name)
        targets = self._choose_targets(circle, links)
        self._update(targets, by_name, links, now_ns)
        if all(name in links for name in targets if not by_name[name].away):
            self._release(by_name, links, now_ns)
        return frozenset(self._dialled)

    def _circle(self, by_name: dict[str, Candidate]) -> list[Candidate]:
        """Return all known devices in circle order, from this device's successor to its predecessor."""
        names = sorted(by_name)
        after = [name for name in names if name > self._device]
        return [by_name[name] for name in (*after, *names[: len(names) - len(after)])]

    def _choose_targets(self, circle: list[Candidate], links: Collection[str]) -> set[str]:
        live = [candidate for candidate in circle if not candidate.away]
        self.is_leaf = False
        if self._kind == "full":
            targets = _successors(circle, FULL_MAX)
        elif self.medium == WIRELESS:
            targets = self._of_wireless(circle, links)
        elif self.medium == WIRED:
            targets = self._on_circle([c for c in circle if c.medium != WIRELESS])
        else:
            targets = self._on_circle(circle)
        return targets | self._repair_links(live, targets, links)

    def _of_wireless(self, circle: list[Candidate], links: Collection[str]) -> set[str]:
        """Return two near wired devices, and also the links on the circle unless this device can count on these two.

        They stay while they are near and answer, since a round trip over a radio says little more about them. Once a
        wired device has failed to answer, a chosen one must be linked to be counted on.
        """
        wired = [candidate for candidate in circle if candidate.medium == WIRED]
        near = [c for c in wired if not c.away and (c.rtt_ms or 0) <= SHORT_MS]
        near.sort(
            key=lambda c: (
                c.name not in links,
                c.name not in self.wired_names,
                SHORT_MS if c.rtt_ms is None else c.rtt_ms,
                self._randomness.random(),
            )
        )
        chosen = self.wired_names = {candidate.name for candidate in near[:LEAF_LINKS]}
        is_doubtful = any(c.away for c in wired) and chosen.isdisjoint(links)
        self.is_leaf = len(chosen) == LEAF_LINKS and not is_doubtful
        return chosen if self.is_leaf else chosen | self._on_circle(circle)

    def _on_circle(self, circle: list[Candidate]) -> set[str]:
        """Return the links of `ring` or `nearest` among these devices."""
        targets = _successors(circle, 1)
        if self._kind == "ring":
            return targets | _successors(circle[::-1], 1)
        live = [candidate for candidate in circle if not candidate.away]
        near = self._nearest(live, self._near)
        return targets | near | self._farther(live, targets | near)

    def _nearest(self, live: list[Candidate], count: int) -> set[str]:
        order = {c.name: self._order.get(c.name) or self._randomness.random() for c in live}
        self._order = order

        def distance(candidate: Candidate) -> tuple[bool, float, float]:
            name, rtt_ms = candidate.name, candidate.rtt_ms
            is_near = name in self._near_names
            if rtt_ms is None:  # a new link soon measures its round trip, and is kept until then
                return not is_near, 0.0, order[name]
            if is_near:
                rtt_ms = min(rtt_ms * NEARER_FACTOR, rtt_ms - NEARER_MS)
            return False, rtt_ms, order[name]

        self._near_names = {c.name for c in sorted(live, key=distance)[:count]}
        return self._near_names

    def _farther(self, live: list[Candidate], others: set[str]) -> set[str]:
        """Return the far links, which stay until their device goes away or is chosen for another reason."""
        pool = [candidate.name for candidate in live if candidate.name not in others]
        self._far_names = [name for name in self._far_names if name in pool]
        while len(self._far_names) < self._far:
            free = [name for name in pool if name not in self._far_names]
            if not free:
                break
            self._far_names.append(self._randomness.choice(free))
        return set(self._far_names)

    def _repair_links(
        self, live: list[Candidate], targets: set[str], links: Collection[str]
    ) -> set[str]:
        """Return the repair links. Once all are up, add one more device that is not on the mesh."""
        useful = {candidate.name for candidate in live if not candidate.is_spare}
        self._repair_names = [name for name in self._repair_names if name in useful]
        if all(name in links for name in self._repair_names):
            taken = {*targets, *links}
            missing = [c.name for c in live if not c.on_mesh and c.name not in taken]
            if missing:
                self._repair_names.append(self._randomness.choice(missing))
                del self._repair_names[:-MENDS_MAX]
        return set(self._repair_names)

    def _update(
        self,
        targets: set[str],
        by_name: dict[str, Candidate],
        links: Collection[str],
        now_ns: int,
    ) -> None:
        """Add wanted devices, record since when others are unwanted, and drop unwanted devices that have no link."""
        for name in targets:
            self._dialled[name] = None
        for name, since_ns in list(self._dialled.items()):
            if name in targets:
                continue
            candidate = by_name.get(name)
            if candidate is None or not (name in links or candidate.away):
                del self._dialled[name]
            elif since_ns is None:
                self._dialled[name] = now_ns
        unanswered = [n for n in self._dialled if n not in links and n not in targets]
        unanswered.sort(key=lambda name: (-(self._dialled[name] or 0), name))
        for name in unanswered[AWAY_REDIALLED_MAX:]:
            del self._dialled[name]

    def _release(self, by_name: dict[str, Candidate], links: Collection[str], now_ns: int) -> None:
        """Release at most one link: the link that has been unwanted longest."""
        waiting = [
            (since_ns, name)
            for name, since_ns in self._dialled.items()
            if since_ns is not None and name in by_name and name in links
        ]
        if not waiting:
            return
        since_ns, name = min(waiting)
        # Without the link, its trees would have to form anew, and lead through devices that cannot keep up.
        is_due = now_ns - since_ns >= RELEASE_MS * MS and not by_name[name].is_late
        if is_due or len(waiting) > UNWANTED_MAX:
            del self._dialled[name]


def _successors(circle: list[Candidate], count: int) -> set[str]:
    """Return the first `count` live devices, and up to AWAY_ON_CIRCLE_MAX away devices before the last of them."""
    live: list[str] = []
    away: list[str] = []
    for candidate in circle:
        (away if candidate.away else live).append(candidate.name)
        if len(live) == count:
            break
    return {*live, *away[:AWAY_ON_CIRCLE_MAX]}

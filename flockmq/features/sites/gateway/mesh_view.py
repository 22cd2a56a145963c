"""Implements the gateway's `SiteView` on a running device, and builds the site's summary."""

from __future__ import annotations

import time
from collections import Counter
from typing import TYPE_CHECKING, Final

from flockmq.features.sites.gateway.outbox import SiteMessage
from flockmq.features.sites.gateway.state_cache import with_remaining_ttl
from flockmq.features.sites.messages import (
    NAMES_MAX,
    SiteSummary,
    SubscriptionInterest,
    decode_interest,
)
from flockmq_agent.contract.typed_names import id_for
from flockmq_agent.core.problems.fleet_problems import fleet_problems
from flockmq_agent.core.problems.problem_list import ProblemList
from flockmq_broker.api.topics import COUNTER_MAX, topic_matcher, wanted_topic

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from flockmq_agent.core.parts.local_device import LocalDevice
    from flockmq_agent.world.reducer import World
    from flockmq_agent.world.snapshot import Snapshot

TEXT_MAX: Final = 200
"""Maximum length of a problem text that remote sites accept in a summary."""


class MeshView:
    """The `SiteView` of a running device.

    Args:
        local_device: This device.
        world: The device's world.
        revoked: Returns the site's revoked devices.
    """

    def __init__(
        self, local_device: LocalDevice, world: World, revoked: Callable[[], frozenset[str]]
    ) -> None:
        self._revoked = revoked
        self._local_device = local_device
        self._world = world
        self._interest_prefix = wanted_topic(site=local_device.site, device="x")[:-1]
        self._problems = ProblemList()

    def current(self, topic_filter: str) -> Iterator[SiteMessage]:
        """See `SiteView.current`."""
        node = self._local_device.node
        for topic, payload, _ in node.retained.entries(topic_filter):
            yield SiteMessage(topic, payload, node.retained.clock(topic))
        now_ns = time.monotonic_ns()
        matches = topic_matcher(topic_filter)
        for topic, payload in self._world.obstacle_events(now_ns):
            if matches(topic) and (stored := self._world.obstacle_event(topic)):
                _, expires_ns = stored
                yield SiteMessage(topic, with_remaining_ttl(payload, expires_ns - now_ns))

    def wanted(self) -> dict[str, SubscriptionInterest]:
        """See `SiteView.wanted`."""
        interests = {}
        states: dict[str, str] | None = None
        for topic, payload, _ in self._local_device.node.retained.entries(
            f"{self._interest_prefix}+"
        ):
            interest = decode_interest(payload) if payload else None
            if interest is None or not interest.filters:
                continue
            states = states or self._world.snapshot().states(time.monotonic_ns())
            device = topic.removeprefix(self._interest_prefix)
            if states.get(device) == "up":
                interests[device] = interest
        return interests

    def summary(self) -> SiteSummary:
        """See `SiteView.summary`."""
        world = self._world.snapshot()
        return summarise(world, time.monotonic_ns(), self._local_device.now_ms(), self._problems)

    def is_revoked(self, device: str) -> bool:
        """See `SiteView.is_revoked`."""
        return device in self._revoked()

    def knows(self, device: str) -> bool:
        """See `SiteView.knows`."""
        return device in self._world.snapshot().states(time.monotonic_ns())


def summarise(world: Snapshot, now_ns: int, at_ms: int, problem_list: ProblemList) -> SiteSummary:
    """Build the summary of a site from a snapshot of its world.

    Args:
        world: This device's snapshot.
        now_ns: The monotonic time.
        at_ms: The fleet's time.
        problem_list: Tracks problems between summaries, because some are reported only if they persist.
    """
    states = world.states(now_ns)
    missing = sorted(name for name, state in states.items() if state == "lost")
    models: dict[str, Counter[str]] = {}
    for (device, name), status in sorted(world.model_status.items()):
        if status.running is not None and states.get(device) == "up":
            models.setdefault(name, Counter())[status.running] += 1
    current_problems = problem_list.update(fleet_problems(world, now_ns), now_ns / 1e9)
    problems = [
        f"{problem.device}: {problem.what}"[:TEXT_MAX]
        for problem in current_problems
        if problem.kind not in {"device", "devices", "split"}  # `missing` lists lost devices
    ]
    # Drop totals that are out of range: remote sites would reject the whole summary.
    counts = {
        id_for(name): total for name, total in world.counts.items() if abs(total) <= COUNTER_MAX
    }
    return SiteSummary(
        by=world.device,
        at_ms=at_ms,
        devices=dict(sorted(Counter(states.values()).items())),
        missing=tuple(missing[:NAMES_MAX]),
        models={name: dict(models[name]) for name in list(models)[:NAMES_MAX]},
        counters={name: model.counter for name, model in sorted(world.models.items())[:NAMES_MAX]},
        obstacles=world.object_count(),
        # Counters at 0 take only the places that are left.
        counts=dict(sorted(counts.items(), key=lambda pair: (not pair[1], pair[0]))[:NAMES_MAX]),
        problems=tuple(problems[:NAMES_MAX]),
    )

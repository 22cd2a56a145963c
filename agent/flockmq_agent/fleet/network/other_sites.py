"""Reports the messages that this device ignores because their topics name another site.

A wrong site is easy to miss: the broker accepts such a message, but no model or rule gets it. Each device reports its
own clients, and those senders that cannot report themselves: plain brokers, and the devices of other sites.
"""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Final, NamedTuple

from flockmq_agent.contract.messages import CLASSES
from flockmq_agent.contract.payloads.problem import NOTE
from flockmq_agent.core.problems.finding import ProblemFinding
from flockmq_agent.core.problems.problem_list import RECENT_S
from flockmq_broker.api.runtime import store_newest

if TYPE_CHECKING:
    from collections.abc import Iterator

    from flockmq_agent.world.reducer import World
    from flockmq_broker.api.topics import Delivered

SITES_MAX: Final = 4
"""Maximum number of such problems: half of those that a device publishes. The ones received last are kept."""
_READ_LEVELS: Final = frozenset({*CLASSES, "table", "setting", "device-setting"})
"""The levels after the site whose messages a device reads. Calls and revocations may cross sites."""


class _Ignored(NamedTuple):
    """The newest ignored message for a site."""

    origin: str
    topic: str
    received_s: float


class OtherSites:
    """Remembers for which other sites messages have recently arrived."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._newest: dict[tuple[str, bool], _Ignored] = {}
        """By site, and by whether the message was published at this device."""

    def note(self, message: Delivered) -> None:
        """Record a message on another site's topic, unless it may be left over from before a change of site."""
        site, level = message.topic.split("/", 4)[2:4]
        is_own = message.origin == self._world.device
        if message.rebuild or not message.payload or level not in _READ_LEVELS:
            return
        if not is_own and (message.retained or self._is_of_this_site(message.origin)):
            return
        ignored = _Ignored(message.origin, message.topic, time.monotonic())
        store_newest(self._newest, (site, is_own), ignored, SITES_MAX)

    def problems(self) -> Iterator[ProblemFinding]:
        """Yield a problem that names both sites, for each site whose messages were recently ignored."""
        own = self._world.site
        for (site, is_own), (origin, topic, received_s) in sorted(self._newest.items()):
            if time.monotonic() - received_s >= RECENT_S:
                continue
            what = f"messages for the site {site} are ignored, since this device's site is {own}"
            if is_own:
                yield ProblemFinding(
                    "site", what, f"a client has published on {topic}",
                    f'publish below flock/v1/{own}/, or set site = "{site}" in device.toml', about=site,
                )  # fmt: skip
            elif not self._is_of_this_site(origin):
                yield ProblemFinding(
                    "linked site", what, f"they come from {origin}",
                    "give the same site to all devices that work together", NOTE, about=site,
                )  # fmt: skip

    def _is_of_this_site(self, device: str) -> bool:
        """Return whether a device runs at this site now."""
        liveness = self._world.liveness
        peer = liveness.peers.get(device)
        return peer is not None and peer.is_alive(time.monotonic_ns(), liveness.factor)

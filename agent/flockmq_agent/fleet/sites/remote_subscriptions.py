"""Gives this device's clients what they subscribe to at other sites.

A filter such as `flock/v1/north/obstacle/#` names another site. This device then tells its mesh what it wants, on a
retained topic, and a gateway gets it. Only this device receives the answers. They go to those of its MQTT clients that
have named the site, to open pages, and never into the mesh. The newest state of each topic is kept for clients that
subscribe later.

Only gateways may pass on messages of other sites.
"""

from __future__ import annotations

import asyncio
import time
from contextlib import suppress
from typing import TYPE_CHECKING, Final

import msgspec

from flockmq_agent.fleet.sites.gateway.outbox import Message
from flockmq_agent.fleet.sites.gateway.state_cache import Latest
from flockmq_agent.fleet.sites.messages import (
    ALL_SUMMARIES,
    FILTER_CHARACTERS_MAX,
    FILTERS_MAX,
    PREFIX,
    Wanted,
    asked_site,
    decode_summary,
)
from flockmq_broker.base.errors import NotBelieved, Refused
from flockmq_broker.base.logs import get_logger
from flockmq_broker.base.runtime.tasks import start_task
from flockmq_broker.node.site_filter import SITE_LEVELS, must_repeat
from flockmq_broker.topics.topic_names import is_publishable, wanted_topic

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence

    from flockmq_agent.core.parts.local_device import LocalDevice
    from flockmq_agent.fleet.sites.messages import Summary
    from flockmq_agent.world.reducer import World
    from flockmq_broker.services.rpc.calls import Calls, Request

__all__ = ["READINGS_SERVICE", "SERVICE", "Elsewhere"]

logger = get_logger(__name__)

SERVICE: Final = "elsewhere"
"""The binary service by which a gateway passes on messages of other sites."""
READINGS_SERVICE: Final = "elsewhere-readings"
"""The same for messages that may get lost. It does not answer."""
SUMMARIES_S: Final = 120.0
"""How long the summaries of sites are kept up to date after somebody asked: Prometheus asks at least once a minute."""
FIRST_S: Final = 1.0
"""How long the first one who asks waits. Gateways answer sooner."""
LOOK_S: Final = 1.0
"""How often the device looks whether clients still want something."""
UNREADABLE_MAX: Final = 100
"""Sites whose invalid summaries are logged once. Guess."""


class Elsewhere:
    """What one device gets of other sites.

    Args:
        here: This device.
        calls: Its calls, where the gateway's messages arrive.
        world: Gets the readings that this device itself uses.
        used: The topics of these readings.
        joins: Whether this device is a gateway.
    """

    def __init__(
        self,
        here: LocalDevice,
        calls: Calls,
        world: World,
        used: Sequence[str] = (),
        *,
        joins: bool = False,
    ) -> None:
        self._world = world
        self._joins = joins
        self._used = frozenset(used)
        self._summaries_until_s = 0.0
        """Until then this device itself wants the summaries of all sites."""
        self._node = here.node
        self._site = here.site
        self._topic = wanted_topic(site=here.site, device=here.device)
        self._latest = Latest()
        self._watchers: dict[str, Callable[[list[Message]], None]] = {}
        """By site: gets all its messages."""
        self._filters: tuple[str, ...] | None = None
        """What was published last; None: nothing in this boot."""
        self._forgotten = 0
        """How often this device has forgotten what it knew, since nobody wanted it."""
        self._unreadable: set[str] = set()
        """Topics with an invalid summary."""
        self._looking: asyncio.Task[None] | None = None
        """Runs while clients want something."""
        self._has_changed = asyncio.Event()
        calls.serve(SERVICE, self._receive, binary=True)
        calls.serve(READINGS_SERVICE, self._receive, binary=True, answers=False)

    def look(self) -> None:
        """Find out what clients want now, and keep looking as long as it is anything."""
        self._has_changed.set()
        if self._looking is None or self._looking.done():
            self._looking = start_task(self._look_until_idle(), f"{self._node.device} other sites")

    async def summaries(self) -> dict[str, Summary]:
        """Return the newest summary of each site. The first call waits for them; later ones keep them up to date."""
        loop = asyncio.get_running_loop()
        is_new = self._summaries_until_s <= loop.time()
        self._summaries_until_s = loop.time() + SUMMARIES_S
        if is_new:
            self.look()
            await asyncio.sleep(FIRST_S)
        found = {}
        for message in self._latest.matching(ALL_SUMMARIES, time.monotonic_ns()):
            summary = decode_summary(message.payload)
            if summary is not None:
                found[message.topic.split("/")[2]] = summary
        return found

    def watch(self, site: str, receive: Callable[[list[Message]], None]) -> None:
        """Pass on everything of a site until `unwatch`, beginning with what is known already."""
        self._watchers[site] = receive
        receive(list(self._latest.matching(f"{PREFIX}{site}/#", time.monotonic_ns())))
        self.look()

    def unwatch(self, site: str) -> None:
        """Ask for nothing more on behalf of the watcher of a site."""
        if self._watchers.pop(site, None) is not None:
            self.look()

    def close(self) -> None:
        """Stop looking. What this device wants stays published, as its clients may have sessions."""
        if self._looking is not None:
            self._looking.cancel()

    def current(self, topic_filter: str) -> Iterator[tuple[str, bytes, int]]:
        """Yield topic, payload and QoS of what is known for a client that subscribes."""
        if asked_site(topic_filter, self._site) is None:
            return
        for message in self._latest.current(topic_filter, time.monotonic_ns()):
            yield message.topic, message.payload, message.qos

    async def _look_until_idle(self) -> None:
        while True:
            self._has_changed.clear()
            self._update()
            if self._filters == () and not self._joins:
                return
            with suppress(TimeoutError):
                async with asyncio.timeout(LOOK_S):
                    await self._has_changed.wait()

    def _update(self) -> None:
        """Publish what clients want, if it has changed."""
        own = [*self._used, *(f"{PREFIX}{site}/#" for site in self._watchers)]
        if self._summaries_until_s > asyncio.get_running_loop().time():
            own.append(ALL_SUMMARIES)
        asked = (*own, *sorted(self._node.clients.filters_below("flock", "v1")))
        wanted = [
            each
            for each in dict.fromkeys(asked)
            if len(each) <= FILTER_CHARACTERS_MAX and asked_site(each, self._site) is not None
        ]
        filters = tuple(wanted[:FILTERS_MAX])
        said = self._node.retained_clock(self._topic)
        repeats = self._joins and must_repeat(said, self._node.clock())
        if filters == self._filters and not repeats:
            return
        if len(wanted) > FILTERS_MAX:
            logger.warning(
                "%s: its clients use %d filters for other sites; only %d are served, so use wildcards",
                self._node.device,
                len(wanted),
                FILTERS_MAX,
            )
        payload = b""
        forgotten = self._forgotten + bool(set(self._filters or ()) - set(filters))
        if filters or self._joins:
            since = f"{self._node.incarnation:x}-{forgotten}" if filters else ""
            payload = msgspec.json.encode(Wanted(filters, since, self._joins))
        try:
            if repeats or payload != (self._node.retained_value(self._topic) or b""):
                self._node.publish_nowait(self._topic, payload, qos=1, retained=True)
        except Refused:
            return  # the next look tries again
        self._filters, self._forgotten = filters, forgotten
        # Summaries stay, to show what was known last while the backbone is away.
        self._latest.keep_only([*filters, ALL_SUMMARIES])

    def _receive(self, request: Request) -> bytes:
        """Deliver messages that a gateway passes on."""
        if request.sender not in self._node.border.gateways:
            raise NotBelieved(f"{request.sender} is no gateway of this site")
        now_ns = time.monotonic_ns()
        watched: dict[str, list[Message]] = {}
        for message in msgspec.msgpack.decode(request.payload, type=list[Message]):
            topic, payload, _ = message
            site, is_summary = asked_site(topic, self._site), _is_summary(topic)
            if not (site or is_summary) or not is_publishable(topic):
                continue
            if is_summary and payload and decode_summary(payload) is None:
                self._note_unreadable(topic)
                continue
            if not self._latest.put(message, now_ns):
                continue
            if topic in self._used:
                self._world.hear_elsewhere(topic, payload, now_ns)
            if site in self._watchers:
                watched.setdefault(site, []).append(message)
            named = SITE_LEVELS - is_summary  # `flock/v1/+/summary` means all sites
            self._node.clients.route(topic, payload, message.qos, named=named)
            self._node.request_flush()
        for site, messages in watched.items():
            self._watchers[site](messages)
        return b""

    def _note_unreadable(self, topic: str) -> None:
        """Log once that a site's summary is invalid. The last valid one shows since when the site is away."""
        if topic not in self._unreadable:
            self._unreadable = {*list(self._unreadable)[-UNREADABLE_MAX:], topic}
            logger.warning("%s: %s is no valid summary, and is ignored", self._node.device, topic)


def _is_summary(topic: str) -> bool:
    """Return whether a topic has a site's summary, which may be the own one."""
    before, after = ALL_SUMMARIES.split("+")
    return topic.startswith(before) and topic.endswith(after) and topic.count("/") == 3

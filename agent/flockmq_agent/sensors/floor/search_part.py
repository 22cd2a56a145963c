"""The part that shares the ground which a device has seen searched, and tells its agents how much is left.

Tiles are retained with a message expiry, although they are not meant to expire. The mesh passes on the remaining time
of such a value, so every device knows a tile's age, whatever its clock says.
"""

# ruff: noqa: D102 - `Part` documents the overridden methods

from __future__ import annotations

import asyncio
import math
import time
from typing import TYPE_CHECKING, Final

import orjson

from flockmq_agent.contract.catch_up import CATCHING_UP
from flockmq_agent.contract.local_topics import FLOOR_TOPIC
from flockmq_agent.contract.messages import encode
from flockmq_agent.contract.payloads.floor import SEARCH_TILE_EXPIRY_S, FloorLayout
from flockmq_agent.contract.payloads.problem import NOTE
from flockmq_agent.core.parts.base import Part
from flockmq_agent.core.parts.events import StopEvent
from flockmq_agent.core.problems.finding import ProblemFinding
from flockmq_agent.inference.local.search_setup import start_search
from flockmq_agent.sensors.floor.own_layout import SETTLE_S, frame_level
from flockmq_agent.world.search.sharing import TILE_NAMES, Sharing
from flockmq_broker.api.errors import Refused
from flockmq_broker.api.node import expiry_ms, with_expiry
from flockmq_broker.api.topics import topic_matcher, topic_names

if TYPE_CHECKING:
    from collections.abc import Collection, Iterator, Mapping

    from flockmq_agent.contract.payloads.floor import SearchedTile
    from flockmq_agent.core.parts.base import CurrentValues, Listeners, PartTasks
    from flockmq_agent.core.parts.context import PartContext

PERIOD_S: Final = 1.0
"""The interval at which tiles are checked, and subscribers get the progress."""
AGE_ERROR_NS: Final = 2_000_000_000
"""By how much a tile's age may differ from the broker's, which is rounded to seconds."""
_EXPIRY: Final = with_expiry(SEARCH_TILE_EXPIRY_S)


class SearchPart(Part):
    """The search of a device whose model has an input with `unsearched_s`."""

    def __init__(self, context: PartContext) -> None:
        self._local_device, self._node = context.local_device, context.node
        self._world = context.world
        self._search = start_search(context.config, context.world.floor_state)
        self._sharing: Sharing | None = None
        self._progress_topic = f"{FLOOR_TOPIC}{frame_level(self._search.frame)}/search"
        self._published = b""
        self._stops: set[str] = set()
        self._is_refused = False
        """Whether the broker has refused the last tile."""

    def listens(self) -> Listeners:
        return {StopEvent: self._on_stop}

    def runs(self) -> PartTasks:
        return {"searched ground": self._keep_sharing}

    def names(self) -> Mapping[str, Collection[str]]:
        return {"floor": self._sharing.names if self._sharing else TILE_NAMES}

    def current(self, topic_filter: str) -> CurrentValues:
        if topic_matcher(topic_filter)(self._progress_topic):
            self._published = b""  # subscribers differ, so all get the next message
            yield self._progress_topic, self._progress(), 0

    def problems(self) -> Iterator[ProblemFinding]:
        search = self._search
        if search.problem:
            why, _, do = search.problem.partition("; ")
            yield ProblemFinding("search", "it cannot search the floor", why, do, after_s=SETTLE_S)
        elif not search.has_own_scans:
            kinds = ", ".join(sorted(search.kinds))
            yield ProblemFinding(
                "search", "its scans search no ground",
                "none of its working sensors has a known coverage" + (kinds and f" and detects all of {kinds}"),
                "check the sensor and its range_m and kinds in [floor.observers], or set kinds beside unsearched_s",
                NOTE, about="scans", after_s=SETTLE_S,
            )  # fmt: skip
        if self._is_refused:
            yield ProblemFinding(
                "search", "it cannot share the ground that it has searched", "a quota of the broker is full",
                "check the links, and remove former devices with `flockmq fleet remove`", about="sharing",
            )  # fmt: skip

    def _on_stop(self, stop: StopEvent) -> None:
        (self._stops.add if stop.why else self._stops.discard)(stop.cause)
        self._search.is_stopped = bool(self._stops)

    async def _keep_sharing(self) -> None:
        await self._node.delivered()
        while True:
            self._correct_ages()
            ground = self._search.ground()
            if ground is not None and self._world.catch_up != CATCHING_UP:
                if self._sharing is None or self._sharing.ground is not ground:
                    device = self._local_device.device
                    self._sharing = Sharing(device, ground, self._search.unsearched_s)
                for name, tile in self._sharing.changes(time.monotonic()):
                    self._is_refused = not self._publish(name, tile)
            if self._node.demand.has_subscribers(self._progress_topic):
                before, self._published = self._published, self._progress()
                if self._published != before:
                    self._node.publish_nowait(self._progress_topic, self._published)
            await asyncio.sleep(self._node.seconds_to_tick(PERIOD_S))

    def _correct_ages(self) -> None:
        """Take the tiles' ages from the broker, which may learn later how long this device was switched off."""
        state, now_ns = self._world.floor_state, time.monotonic_ns()
        for key, shared in state.searched.of(self._search.frame).items():
            topic = self._topic(*key)
            if left_ms := expiry_ms(self._node.retained.properties(topic)):
                published_ns = now_ns - (SEARCH_TILE_EXPIRY_S * 1_000 - left_ms) * 1_000_000
                if abs(published_ns - shared.published_ns) > AGE_ERROR_NS:
                    layout = FloorLayout(frame=self._search.frame, searched=shared.tile)
                    state.set_layout(key, layout, published_ns)

    def _publish(self, name: str, tile: SearchedTile | None) -> bool:
        topic = self._topic(self._local_device.device, name)
        if tile is None:
            return self._local_device.delete(topic)
        payload = encode(FloorLayout(frame=self._search.frame, searched=tile))
        if not self._node.retained.has_room(topic, payload, _EXPIRY):
            return False
        try:
            self._node.publish_nowait(topic, payload, properties=_EXPIRY)
        except Refused:
            return False
        return True

    def _topic(self, device: str, name: str) -> str:
        return topic_names.floor_topic(site=self._local_device.site, device=device, name=name)

    def _progress(self) -> bytes:
        if (progress := self._search.progress(time.monotonic_ns())) is None:
            return b'{"done":false,"left":null,"places":null,"given_up":null}'
        left = math.ceil(progress.left * 1_000) / 1_000  # only a finished search has 0
        return orjson.dumps({"done": not progress.places} | progress._asdict() | {"left": left})

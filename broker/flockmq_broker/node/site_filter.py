"""The border of a site: what its mesh has on topics of other sites does not come from there.

Programs may publish on any topic, such as `flock/v1/north/...` in the south. As long as a mesh has a gateway, only that
speaks for other sites, and nobody on any device gets such messages (`EmbeddedBroker.keep_to`).

A gateway says that it is one in its retained wishes, on `flock/v1/{site}/wanted/{device}`, and repeats that twice a
day. This counts for a day. So a mesh whose gateways were removed for good uses all names again, and a site that closes
at night stays as it was. All devices decide by the same retained values and their clocks.
"""

from __future__ import annotations

import asyncio
import time
from typing import TYPE_CHECKING, Final

import msgspec

from flockmq_broker.mesh.clock import LOGICAL_BITS
from flockmq_broker.topics.contract import classify, parse
from flockmq_broker.topics.topic_names import is_of_other_site

if TYPE_CHECKING:
    from collections.abc import Callable

    from flockmq_broker.mesh.retained.retained_map import RetainedMap
    from flockmq_broker.server.clients.broker import EmbeddedBroker

__all__ = ["SITE_LEVELS", "STAYS_IN_SITE", "Border", "find_gateways", "must_repeat"]

VALID_MS: Final = 24 * 3_600_000
"""How long a gateway's word counts."""
REPEAT_MS: Final = VALID_MS // 2
LOOK_S: Final = 1.0
"""How often a broker looks for gateways. Devices look at once when one says something."""
LOOK_SHARE: Final = 0.001
"""The largest share of the processor that looking may take. With 16,000 topics a look takes 4 ms (measured)."""
SITE_LEVELS: Final = 3
"""Levels up to the site. A subscriber must name them: in place of the site, a wildcard means the own one."""
STAYS_IN_SITE: Final = frozenset(
    {
        "call",
        "reply",
        "chunk",
        "bridge",
        "certificate",
        "revocation",
        "fleet-key",
        "model",
        "setting",
        "device-setting",
        "outdone",
        "picture",
        "lesson",
        "wanted",
        "other",
    }
)
"""Topics of programs, and classes that are of no use elsewhere, that people publish at the backbone themselves, or that
stay in their site."""
_PREFIX: Final = "flock/v1/"


class _Wanted(msgspec.Struct):
    joins: bool = False


_decode: Final = msgspec.json.Decoder(_Wanted).decode


def find_gateways(values: RetainedMap, clock: int, site: str = "") -> dict[str, set[str]]:
    """Return the gateways that a mesh has now, by site.

    Args:
        values: The mesh's retained values.
        clock: The hybrid clock.
        site: The only site that counts; empty: all.
    """
    found: dict[str, set[str]] = {}
    for topic, entry in values.beginning_with(f"{_PREFIX}{site}/wanted/" if site else _PREFIX):
        if (
            "/wanted/" in topic
            and classify(topic).name == "wanted"
            and clock - entry.clock < VALID_MS << LOGICAL_BITS
            and _joins(entry.payload)
        ):
            names = parse(topic)
            found.setdefault(names["site"], set()).add(names["device"])
    return found


def must_repeat(said: int, clock: int) -> bool:
    """Return whether a gateway has to say again that it is one, by the hybrid clocks of the last time and of now."""
    return clock - said >= REPEAT_MS << LOGICAL_BITS


class Border:
    """The border around one device.

    Args:
        values: The mesh's retained values.
        broker: The device's MQTT sessions.
        clock: Returns the hybrid clock.
        flush: Ends the turn with a flush.
    """

    def __init__(
        self,
        values: RetainedMap,
        broker: EmbeddedBroker,
        clock: Callable[[], int],
        flush: Callable[[], None],
    ) -> None:
        self.site = ""
        """The device's site; empty: that of the gateways, if all are of one."""
        self.gateways: set[str] = set()
        """The devices that speak for other sites."""
        self.show: Callable[[str, bytes, int], None] = lambda *_: None
        """Called with topic, payload and QoS of what programs of this process have to forget, or may have again."""
        self._values = values
        self._broker = broker
        self._clock = clock
        self._flush = flush

    async def keep(self) -> None:
        """Look for gateways until cancelled."""
        while True:
            began_s = time.thread_time()
            self.look()
            await asyncio.sleep(max(LOOK_S, (time.thread_time() - began_s) / LOOK_SHARE))

    def look(self, *, starts: bool = False) -> None:
        """Find out whether the mesh has a gateway now. When the device `starts`, its clients have nothing wrong."""
        found = find_gateways(self._values, self._clock(), self.site)
        own = next(iter(found)) if len(found) == 1 else ""
        self.gateways = found.get(own, set())
        before = self._broker.site
        if own == before:
            return
        self._broker.keep_to("")
        for topic, entry in self._values.beginning_with(_PREFIX):
            if not starts and entry.payload and is_of_other_site(topic, own or before):
                # Clients may have it: take it back, or give it again.
                payload = b"" if own else entry.payload
                self._broker.route(topic, payload, entry.qos)
                self.show(topic, payload, entry.qos)
        self._broker.keep_to(own)
        self._flush()


def _joins(payload: bytes) -> bool:
    try:
        return bool(payload) and _decode(payload).joins
    except (ValueError, RecursionError):  # msgspec's errors are ValueErrors
        return False

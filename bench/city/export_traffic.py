"""Measures the bytes that a site exports when several other sites subscribe to the same topics."""

from __future__ import annotations

from functools import partial
from random import Random
from typing import Final

from bench.city.junction import reading_at
from bench.city.layout import reading_topic
from flockmq.features.sites.messages import SubscriptionInterest
from sim.sites import Backbone, Clock, SimulatedGateway, Site

__all__ = ["sent_bytes"]

DEVICES: Final = 36
START_MS: Final = 5_000
"""Each site first subscribes at a random moment within this time."""


def sent_bytes(subscribers: int, seconds: int) -> int:
    """Return the bytes that a site of 36 junctions sends from its start, while others import all its readings."""
    clock = Clock(Random(1))
    broker = Backbone(clock)
    asked = Site(clock, "asked")
    gateways = [SimulatedGateway(asked, name, broker) for name in ("a-1", "a-2")]
    for number in range(DEVICES):
        asked.state[f"flock/v1/asked/status/a-{number}"] = b'{"state":"up"}'
        clock.after(clock.random.uniform(0, 1_000), partial(_publish_reading, asked, number, 0))
    for number in range(subscribers):
        site = Site(clock, f"asker-{number}")
        SimulatedGateway(site, f"b-{number}", broker)
        wanted = SubscriptionInterest(("flock/v1/asked/sensor/#", "flock/v1/asked/status/#"), "1")
        wait_ms = clock.random.uniform(0, START_MS)
        clock.after(wait_ms, partial(site.interests.__setitem__, "screen", wanted))
    clock.run(1_000 * seconds)
    return sum(each.sent_bytes for each in gateways)


def _publish_reading(site: Site, number: int, second: int) -> None:
    """Deliver a junction's reading to the site's gateways, once a second."""
    _, payload = reading_at(number, second, site.clock.now_ns)
    for member in site.members.values():
        member.on_mesh(reading_topic(site.name, f"a-{number}"), payload)
    site.clock.after(1_000, partial(_publish_reading, site, number, second + 1))

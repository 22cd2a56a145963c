"""How much a site sends when several others want the same."""

from __future__ import annotations

from functools import partial
from random import Random
from typing import Final

from bench.city.junction import reading_at
from bench.city.layout import reading_topic
from flockmq_agent.fleet.sites.messages import SubscriptionInterest
from sim.sites import Backbone, Clock, SimulatedGateway, Site

__all__ = ["sent_bytes"]

DEVICES: Final = 36
START_MS: Final = 5_000
"""The sites ask for the first time within this."""


def sent_bytes(askers: int, seconds: int) -> int:
    """Return what a site of 36 junctions sends in this time, from its start, while others want all its readings."""
    clock = Clock(Random(1))
    broker = Backbone(clock)
    asked = Site(clock, "asked")
    gateways = [SimulatedGateway(asked, name, broker) for name in ("a-1", "a-2")]
    for number in range(DEVICES):
        asked.state[f"flock/v1/asked/status/a-{number}"] = b'{"state":"up"}'
        clock.after(clock.random.uniform(0, 1_000), partial(_tell, asked, number, 0))
    for number in range(askers):
        site = Site(clock, f"asker-{number}")
        SimulatedGateway(site, f"b-{number}", broker)
        wanted = SubscriptionInterest(("flock/v1/asked/sensor/#", "flock/v1/asked/status/#"), "1")
        wait_ms = clock.random.uniform(0, START_MS)
        clock.after(wait_ms, partial(site.interests.__setitem__, "screen", wanted))
    clock.run(1_000 * seconds)
    return sum(each.sent_bytes for each in gateways)


def _tell(site: Site, number: int, second: int) -> None:
    """Let the gateways hear a reading, each second."""
    _, payload = reading_at(number, second, site.clock.now_ns)
    for member in site.members.values():
        member.on_mesh(reading_topic(site.name, f"a-{number}"), payload)
    site.clock.after(1_000, partial(_tell, site, number, second + 1))

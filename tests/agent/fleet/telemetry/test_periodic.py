"""What a device reports regularly."""

import time
from types import SimpleNamespace

import pytest

from flockmq_agent.contract.messages import Resources
from flockmq_agent.core.parts.context import PartContext
from flockmq_agent.core.parts.supervisor import PartSupervisor
from flockmq_agent.fleet.operations.counters import FleetCounters
from flockmq_agent.fleet.telemetry.part import TelemetryPart
from flockmq_agent.world.reducer import World
from flockmq_agent.world.snapshot import Heard
from tests.agent.fleet.operations.one_device import lone_writer


def heartbeats(others, *, releases=()):
    """Return how many heartbeats a device sends in 12 s."""
    topics = []
    here = SimpleNamespace(
        device="a",
        site="s",
        node=SimpleNamespace(
            incarnation=1,
            joining=False,
            rise_above=None,
            set_fleet_size=bool,
            recall=SimpleNamespace(prefixes=(), listeners=[]),
        ),
        now_ms=lambda: 0,
        publish=lambda topic, _: topics.append(topic),
    )
    world = World("s", "a")
    for number in range(others):
        world.liveness.heartbeat(f"d{number}", 1, time.monotonic_ns())
    for number, release in enumerate(releases):
        resources = Resources(0, 0, 0, None, 0, release=release)
        world._views["resources"].set(f"d{number}", Heard(resources, 0, 0))
    config = SimpleNamespace(rule=(), neighbour=())
    context = PartContext(
        config, here.node, world, here, None, None, {}, None, PartSupervisor(world)
    )
    here.world = world
    context.parts.add("counters", lone_writer(FleetCounters, here))
    periodic = TelemetryPart(context)
    for _ in range(12):
        periodic._publish_often()
    return topics.count("flock/v1/s/heartbeat/a")


@pytest.mark.parametrize(("others", "expected"), [(15, 12), (16, 6), (49, 4), (500, 4)])
def test_heartbeats_are_rarer_in_a_large_fleet(others, expected):
    assert heartbeats(others) == expected


def test_heartbeats_come_every_second_while_release_0_1_0_is_there():
    """When a link breaks, it declares a device lost whose heartbeats have just become rarer."""
    assert heartbeats(49, releases=("0.2.0", "0.2.0")) == 4
    assert heartbeats(49, releases=("0.2.0", "")) == 12
    gone = ("0.2.0",) * 49 + ("",)  # without a heartbeat
    assert heartbeats(49, releases=gone) == 4

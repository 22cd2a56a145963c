"""The values that a device wishes for."""

import msgspec

from flockmq_agent.contract.payloads.floor import Coverage
from flockmq_agent.core.config.tables.commands import ModelCommandConfig
from flockmq_agent.fleet.interest.wanted import Surroundings
from flockmq_agent.world.floor.ground import Need, Sector
from flockmq_agent.world.reducer import World
from tests.agent.world.floor_messages import pose, scan
from tests.agent.world.world_inputs import SITE, clock, delivered

NOW_NS = 10**12


def hall():
    """Return the world of a robot at the origin, with cameras behind it at several distances."""
    world = World(site=SITE, device="robot")
    world.apply(pose(0, 0), NOW_NS)
    for name, x in (("near", -2), ("soon", -6.5), ("far", -40)):
        covers = Coverage(outline=((x, -1), (x, 1), (x - 2, 1), (x - 2, -1)))
        world.apply(scan(device=name, covers=covers), NOW_NS)
    return world


def wanted(world, **keys):
    command = msgspec.convert({"topic": "speed", "fallback": 0} | keys, ModelCommandConfig)
    return {each.split("/", 3)[3] for each in Surroundings(world, [command]).wanted(NOW_NS).wishes}


def test_sectors_want_the_observers_around_them_with_a_margin():
    world, around = hall(), {"tracks/near/door", "tracks/soon/door"}
    assert wanted(world) == set()
    assert wanted(world, watched={"range_m": 4, "view_deg": 90}) == around
    world.floor_state.needs.add(Need("", Sector(4, 90), frozenset()))
    assert wanted(world) == around


def test_required_observers_and_readings_are_wanted_wherever_they_are():
    world = hall()
    world.apply(delivered("gate", clock(1), f"flock/v1/{SITE}/sensor/gate/gap", b'{"m":1}'), NOW_NS)
    assert wanted(world, requires=["far", "gate/gap", "absent"]) == {
        "tracks/far/door",
        "sensor/gate/gap",
    }

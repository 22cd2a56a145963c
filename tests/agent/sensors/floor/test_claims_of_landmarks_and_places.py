"""The claim of a landmark follows a merge, and those of landmarks and places lapse like any other."""

import time

import pytest

from flockmq.testing import LocalFleet
from tests.agent.world.search.searchers import Searcher, search_fleet, watch
from tests.features.floor_tracker.rovers import Yard
from tests.features.floor_tracker.team import rows, stand

pytestmark = [pytest.mark.virtual_time, pytest.mark.slow]


@pytest.mark.long_cases
@pytest.mark.parametrize("holder", ["r1", "r2"])
async def test_holder_keeps_its_target_whichever_id_remains_after_a_split(holder):
    async with LocalFleet() as fleet:
        yard = Yard(fleet, (2, 0), misses=0, noise=0.01)
        await yard.add("r1", 0, 0, 0)
        await yard.add("r2", 2, -2, 1.57)
        await yard.add("r3", -9, 0, 3)
        [rival] = {"r1", "r2"} - {holder}
        fleet.cut(rival)
        await yard.run(2)
        [held], [other] = yard.targets(holder), yard.targets(rival)
        assert held != other
        poses = {holder: {"x_m": -2, "claim": held}, rival: {"x_m": 0, "claim": other}}
        poses["r3"] = {"x_m": -9}
        await stand(fleet, 2, **poses)
        await fleet.heal()
        [(kept, mine)] = rows(fleet, holder, "can", "mine").items()
        assert mine == [1], "its model would turn away before its next pose"
        for name in held, kept:
            poses[holder]["claim"] = name
            await stand(fleet, 0.3, **poses)
            assert rows(fleet, holder, "can", "mine") == {kept: [1]}
            assert not yard.targets(rival)


@pytest.mark.long
@pytest.mark.parametrize(("x_m", "mine"), [(1.2, 1), (0.5, 0)])
async def test_claim_lapses_unless_the_rover_sees_its_target_within_reach(x_m, mine):
    async with LocalFleet() as fleet:
        yard = Yard(fleet, (2, 0), misses=0, noise=0.01)
        await yard.add("r1", 2, -2, 1.57, error=(0.3, 0, 0))
        await yard.run(2)
        await yard.look_away("r1")
        del yard.rovers["r1"]
        await yard.add("r2", x_m, 0, 0)
        await yard.run(1)
        [can] = yard.targets("r2")
        scan = {"objects": [{"kind": "can", "x": 2 - x_m, "y": 0}], "frame": "self"}
        for _ in range(70):
            await yard["r2"].publish("local/flockmq/scan/eye", scan)
            await stand(fleet, 0.4, r2={"x_m": x_m, "claim": can})
        await stand(fleet, 2, r2={"x_m": x_m, "claim": can})
        assert rows(fleet, "r2", "can", "mine") == {can: [mine]}


@pytest.mark.long
async def test_stuck_rover_leaves_its_place_to_the_others():
    async with search_fleet() as fleet:
        stuck = await Searcher.added(fleet, "r1", 1, 1, 0.0, size_m=6)
        other = await Searcher.added(fleet, "r2", 5, 1, 0.0, size_m=6)
        await watch(1, stuck, other)
        stuck.claim = list(stuck.rows())[-1]
        for seconds, holders in (1, {stuck.claim: "r1"}), (30, {}):
            await watch(seconds, stuck, other)
            assert other.device.world.floor("map").claimed_by(time.monotonic_ns()) == holders

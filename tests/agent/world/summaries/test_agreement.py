"""Whether devices agree, by the digests in their resources."""

import asyncio
import time

import msgspec
import pytest

from flockmq.testing import LocalFleet, until
from flockmq_agent.contract.payloads.problem import DISAGREEMENT, Problem
from flockmq_agent.world.reducer import World
from flockmq_agent.world.summaries.agreement import AgreementCheck, shared_digest, shared_values
from flockmq_agent.world.views.view import Heard
from tests.agent.world import world_inputs as sent
from tests.agent.world.floor_messages import layout, scan

pytestmark = pytest.mark.virtual_time

ZONES = {"zones": {"press": [[0, 0], [1, 0], [1, 1]]}}


async def linked_pair(fleet):
    """Return the snapshot of a device once it has the digest that its neighbour has in the end."""
    device = await fleet.add_device({"device": "a"})
    await fleet.add_device({"device": "b", "floor": ZONES})
    await until(lambda: device.world.snapshot().layouts, "the zones of b")
    await asyncio.sleep(6)
    return device.world.snapshot()


def told(world, digest, heard_ns):
    """Return the world with other resources of b."""
    resources = msgspec.structs.replace(world.resources["b"].message, digest=digest)
    return msgspec.structs.replace(world, resources={"b": Heard(resources, heard_ns, 0)})


@pytest.mark.slow
async def test_linked_devices_agree():
    async with LocalFleet() as fleet:
        world = await linked_pair(fleet)
        assert AgreementCheck().update(world, time.monotonic_ns()) == {"b": "agrees"}


@pytest.mark.slow
async def test_device_differs_only_after_three_digests_without_a_match():
    async with LocalFleet() as fleet:
        world, now_ns, check = await linked_pair(fleet), time.monotonic_ns(), AgreementCheck()
        other = shared_digest(msgspec.structs.replace(world, layouts={}))
        found = [check.update(told(world, other, at), now_ns)["b"] for at in (1, 1, 1, 2, 3)]
        assert found == [*["comparing"] * 4, "differs"]
        assert check.update(world, now_ns) == {"b": "agrees"}


@pytest.mark.slow
async def test_digest_from_before_a_change_counts_only_while_it_may_be_in_flight():
    async with LocalFleet() as fleet:
        world, now_ns = await linked_pair(fleet), time.monotonic_ns()
        late = told(world, shared_digest(world), now_ns + 1)
        changed = msgspec.structs.replace(late, layouts={})
        for seconds, expected in ((5, "agrees"), (11, "comparing")):
            check = AgreementCheck()
            check.update(world, now_ns - seconds * 10**9)
            assert check.update(changed, now_ns) == {"b": expected}


@pytest.mark.slow
async def test_device_without_a_digest_is_not_compared():
    async with LocalFleet() as fleet:
        world = told(await linked_pair(fleet), "", 1)
        assert AgreementCheck().update(world, time.monotonic_ns()) == {"b": "untold"}


def world_of(*messages):
    world = World(sent.SITE, "a")
    world.apply_batch(messages, sent.S)
    return world.snapshot()


async def test_digest_and_its_list_of_values_cover_the_same_topics():
    shared = [
        sent.status(),
        sent.model(1),
        sent.alert("b", "air", 1),
        layout(),
        sent.landmark(),
        scan(),
    ]
    assert len({shared_digest(world_of(*shared[:length])) for length in range(7)}) == 7
    assert set(shared_values(world_of(*shared))) == {each.topic for each in shared}


@pytest.mark.parametrize(
    ("reporting", "expected"),
    [
        ("", "untold comparing"),
        ("b", "differs comparing"),
        ("ab", "differs comparing"),
        ("a", "differs differs"),
    ],
)
async def test_difference_flags_its_reporter_or_all_peers_if_it_is_own(reporting, expected):
    used = [
        sent.resources(
            each, problems=(Problem(DISAGREEMENT if each in reporting else "disk", "x"),)
        )
        for each in "ab"
    ]
    world = world_of(sent.heartbeat("b"), sent.heartbeat("c"), *used)
    assert AgreementCheck().update(world, sent.S) == dict(zip("bc", expected.split(), strict=True))

"""No count is lost or doubled when a disk is replaced or restored."""

import asyncio
import json

import pytest

from flockmq.testing import LocalFleet
from flockmq_agent.core.parts.events import CountEvent
from flockmq_agent.operations.counters import STARTS_LISTED
from tests.agent.fleet.disks import copy_disk, quiet, replace_disk

pytestmark = [pytest.mark.virtual_time, pytest.mark.slow]

CONTRIBUTION = "flock/v1/home/count/door/visitors"


@pytest.fixture
async def fleet():
    async with LocalFleet() as made:
        await made.add_device({"device": "door"})
        yield made


async def count(fleet, number):
    fleet.device("door")._parts.emit(CountEvent([("visitors", number)]))
    await asyncio.sleep(3)


def totals(fleet, *names):
    """Return what the clients of these devices read."""
    entries = (
        fleet.device(each).node.ingress.retained_entry("local/flockmq/count/visitors")
        for each in names
    )
    return {int(each.payload) for each in entries}


def published(node):
    """Return the contribution as programs and earlier releases read it."""
    return sum(
        up - down for up, down in json.loads(node.retained_value(CONTRIBUTION))["replicas"].values()
    )


async def test_device_without_a_link_counts_stores_and_publishes(fleet):
    await count(fleet, 5)
    await fleet.restart("door")
    await count(fleet, -2)
    assert totals(fleet, "door") == {3}
    assert published(fleet.device("door").node) == 3


@pytest.mark.long_cases
@pytest.mark.parametrize("is_restored", [False, True])
async def test_other_disk_that_restarts_before_its_first_link_loses_nothing(
    fleet, tmp_path, is_restored
):
    office = await fleet.add_device({"device": "office"})
    await count(fleet, 100)
    await copy_disk(fleet, "door", tmp_path / "image")
    await count(fleet, 400)
    await replace_disk(fleet, "door", tmp_path / "image" if is_restored else None)
    await count(fleet, 1)
    await fleet.restart("door")
    await count(fleet, 1)
    await fleet.heal()
    await quiet()
    assert totals(fleet, "door", "office") == {502}
    assert published(office.node) == 502
    assert not office.node.ingress.retained_matching("flock/v1/home/outdone-count/#")


@pytest.mark.long
async def test_first_neighbour_need_not_know_the_contribution_nor_the_device_return(fleet):
    await fleet.add_device({"device": "office"})
    await fleet.add_device({"device": "spare"})
    fleet.cut("spare")
    await count(fleet, 500)
    await replace_disk(fleet, "door", beside=["spare"])
    await count(fleet, 1)
    await quiet()
    await fleet.kill("door")
    await fleet.heal()
    await quiet()
    await fleet.restart("office")
    await fleet.add_device({"device": "new"})
    await quiet()
    assert totals(fleet, "office", "spare", "new") == {501}


@pytest.mark.parametrize("is_restored", [False, True])
async def test_contribution_returns_from_a_neighbour_that_joins_no_contributions(
    fleet, tmp_path, is_restored
):
    await fleet.add("broker")
    await copy_disk(fleet, "door", tmp_path / "image")
    await fleet.device("door").publish(
        CONTRIBUTION, {"replicas": {"1": [500, 0]}}
    )  # as release 0.7.0 does
    await fleet.agreed()
    await replace_disk(fleet, "door", tmp_path / "image" if is_restored else None)
    await count(fleet, 1)
    await fleet.restart("door")
    await fleet.heal()
    await quiet()
    assert published(fleet["broker"]) == 501


@pytest.mark.long
async def test_contribution_stays_small_and_an_old_image_doubles_nothing(fleet, tmp_path):
    office = await fleet.add_device({"device": "office"})
    await count(fleet, 1)
    await copy_disk(fleet, "door", tmp_path / "image")
    for _ in range(STARTS_LISTED + 2):
        await fleet.restart("door")
        await count(fleet, 1)
    await replace_disk(fleet, "door", tmp_path / "image")
    await count(fleet, 1)
    await fleet.heal()
    await quiet()
    assert totals(fleet, "door", "office") == {STARTS_LISTED + 4}
    assert len(json.loads(office.node.retained_value(CONTRIBUTION))["starts"]) == STARTS_LISTED


@pytest.mark.parametrize(("payload", "total"), [(b"", 1), (b'{"replicas": {"1": [7, 0]}}', 8)])
async def test_program_may_delete_or_replace_a_contribution(fleet, payload, total):
    await fleet.add_device({"device": "office"})
    await count(fleet, 500)
    await fleet.device("door").publish(CONTRIBUTION, payload, retain=True)
    await count(fleet, 1)
    await quiet()
    assert totals(fleet, "door", "office") == {total}

"""A revoked device does not stay in the fleet as lost, and old and new boards agree on what it leaves behind."""

import shutil
import ssl
import time

import pytest

from flockmq_agent.world.reducer import World
from flockmq_broker.security.identity.pem import first_block
from flockmq_broker.security.signing.strength import TagStrength
from sim.devices.releases import PRESENT, release
from sim.lives.fleet import run_fleet
from sim.lives.view import PREFIX
from tests.agent.world.world_inputs import SITE, hourly, link, obstacle, status
from tests.broker.security.identity.fleet import FleetIdentities


def test_revoked_device_is_removed_once_it_is_lost(tmp_path):
    fleet, world = FleetIdentities(tmp_path), World(SITE, "a")
    trust = fleet.trust("a")
    seals = trust.seals(TagStrength.MAC)

    def join(name):
        pem = first_block((fleet.join(name) / "own.pem").read_bytes())
        seals.add_certificate(ssl.PEM_cert_to_DER_cert(pem.decode()))

    def states():
        world.hide_revoked(seals.revoked_devices())
        return world.snapshot().states(time.monotonic_ns())

    for name in ("b", "c"):
        join(name)
        world.apply(status(name), 1)
        world.apply(link(name, "a"), 1)
        world.apply(obstacle(name), 1)
        world.apply(hourly(name, 7), 1)
    trust.adopt_revocations(fleet.revoke("b"))
    assert states() == {"a": "up", "b": "unheard", "c": "unheard"}, "others may not know it yet"
    said = world.snapshot()
    assert {device for device, _ in (*said.obstacles, *said.hourly)} == {"c"}
    for name in ("b", "c"):
        world.apply(status(name, "lost", at=1, by="a"), 2)
    assert states() == {"a": "up", "c": "lost"}
    assert set(world.snapshot().links) == {("c", "a")}
    join("b")  # with a new certificate
    world.apply(status("b", "lost", incarnation=2, at=2, by="a"), 3)
    assert states() == {"a": "up", "b": "lost", "c": "lost"}
    assert {device for device, _ in world.snapshot().hourly} == {"b", "c"}, "as on a new device"


async def start(fleet, names):
    boards = [fleet.add(name, release(PRESENT), is_leaf=False) for name in names]
    for each in boards:
        await each.start()
    await fleet.wait(5)
    return boards


def assert_one_world(fleet):
    def shown(device):
        world = device.world
        return (
            world.digest(0),
            *world.snapshot().obstacles,
            *world.obstacle_events(time.monotonic_ns()),
        )

    first, *others = (each.read(shown) for each in fleet.running)
    assert others == [first] * len(others)


@pytest.mark.interpreted
@pytest.mark.parametrize("tags", ["mac", "signed"])
@pytest.mark.parametrize("is_replaced", [False, True])
def test_old_and_new_boards_agree_on_the_obstacles_of_a_revoked_device(tags, is_replaced):
    async def story(fleet):
        a, b = await start(fleet, "ab")
        await b.publish(f"{PREFIX}/obstacle/b/box", obstacle(ttl_ms=3_600_000).payload)
        await fleet.wait(1)
        assert a.device.world.snapshot().obstacles
        await b.end("stop")
        await fleet.office.revoke("b", a)
        await fleet.wait(5)
        assert not a.device.world.snapshot().obstacles
        if is_replaced:
            b.lose_state(None)
            shutil.rmtree(b.identity)
            fleet.office.issue("b", b.identity)
            await b.start()
            await fleet.wait(5)
        await start(fleet, "c")
        assert_one_world(fleet)

    run_fleet(story, 1, [release(PRESENT)], tags=tags)


@pytest.mark.interpreted
def test_status_that_a_revoked_device_has_signed_does_not_block_one_of_lower_rank():
    async def story(fleet):
        a, b, c = await start(fleet, "abc")
        fleet.split(b)
        await fleet.wait(10)  # b reports c as lost, which its farewell outranks
        await c.end("stop")
        await fleet.office.revoke("c", a)
        await fleet.wait(5)
        fleet.heal(b)
        await fleet.wait(15)
        assert b"lost" in a.device.node.retained_value(f"{PREFIX}/status/c")
        assert_one_world(fleet)

    run_fleet(story, 1, [release(PRESENT)], tags="mac")


@pytest.mark.interpreted
def test_absent_device_and_its_readings_outlast_the_revocation_of_its_reporter():
    async def story(fleet):
        a, b, c = await start(fleet, "abc")
        await c.publish(f"{PREFIX}/sensor/c/door", b'{"number": 1}')
        await fleet.wait(1)
        await c.end("kill")
        await fleet.wait(15)
        reporter, other = (a, b) if a.device.world.snapshot().status["c"].by == "a" else (b, a)
        await reporter.end("stop")
        await fleet.office.revoke(reporter.name, other)
        await start(fleet, "d")
        await fleet.wait(25)
        for each in fleet.running:
            world = each.device.world.snapshot()
            assert world.status["c"].state == "lost"
            assert world.all_readings["c", "door"].message["number"] == 1
        assert_one_world(fleet)

    run_fleet(story, 1, [release(PRESENT)], tags="mac")


@pytest.mark.interpreted
def test_report_made_after_the_revocation_is_dropped_by_the_uninformed_too():
    async def story(fleet):
        links = [set(each) for each in ("ca", "cd", "ab", "bd")]
        fleet.neighbours_of = lambda it: [
            each for each in fleet.boards if {each.name, it.name} in links
        ]
        a, b, c, d = await start(fleet, "abcd")
        fleet.split(d)
        await fleet.office.revoke("a", d)
        await fleet.wait(20)
        await c.end("kill")
        await fleet.wait(15)
        assert b.device.world.snapshot().status["c"].by == "a"
        await a.end("stop")
        fleet.heal(d)
        await fleet.wait(30)
        assert b.device.world.snapshot().status["c"].by == "d"
        assert_one_world(fleet)

    run_fleet(story, 1, [release(PRESENT)], tags="mac")


@pytest.mark.interpreted
def test_clients_learn_that_a_device_is_lost_if_it_is_revoked_while_it_is_up():
    async def story(fleet):
        a, _, c = await start(fleet, "abc")
        await fleet.wait(10)
        fleet.split(c)
        await fleet.office.revoke("c", a)
        await c.end("kill")
        await fleet.wait(20)
        await start(fleet, "d")
        for each in fleet.running:
            assert b'"lost"' in each.device.node.retained_value(f"{PREFIX}/status/c")
            assert "c" not in each.device.world.snapshot().status
        assert_one_world(fleet)

    run_fleet(story, 1, [release(PRESENT)], tags="mac")

"""A revoked device does not stay in the fleet as lost, and old and new boards agree on what it leaves behind."""

import asyncio
import shutil
import ssl
import time

import orjson
import pytest

from flockmq_agent.world.reducer import World
from flockmq_broker.mesh.state_machine import Mesh
from flockmq_broker.security.identity.pem import first_block
from flockmq_broker.security.signing.strength import TagStrength
from flockmq_broker.topics.contract import INCARNATION_MAX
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
        world.revocation.set_revoked(seals.revoked_devices())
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


async def replace(fleet, board):
    board.lose_state(None)
    shutil.rmtree(board.identity)
    fleet.office.issue(board.name, board.identity)
    await board.start()
    await fleet.wait(5)


def watch_statuses(board):
    """Return a list that receives every status message which the board delivers from now on."""
    delivered = []
    board.device.node.subscribe(delivered.extend, prefixes=(f"{PREFIX}/status/",))
    return delivered


def retained_states(fleet, name):
    values = (each.device.node.retained_value(f"{PREFIX}/status/{name}") for each in fleet.running)
    return {each and orjson.loads(each)["state"] for each in values}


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


@pytest.mark.slow
@pytest.mark.long_cases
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
            await replace(fleet, b)
        await start(fleet, "c")
        assert_one_world(fleet)

    run_fleet(story, 1, [release(PRESENT)], tags=tags)


@pytest.mark.slow
def test_status_that_nobody_could_refute_does_not_silence_a_successor():
    async def story(fleet):
        a, b = await start(fleet, "ab")
        forged = status("b", "down", incarnation=INCARNATION_MAX).payload
        await b.publish(f"{PREFIX}/status/b", forged)
        await fleet.wait(1)
        assert a.device.world.snapshot().status["b"].state == "down"
        await b.end("kill")
        await fleet.office.revoke("b", a)
        await replace(fleet, b)
        await fleet.wait(10)
        assert a.device.world.snapshot().status["b"].state == "up"
        assert_one_world(fleet)

    run_fleet(story, 1, [release(PRESENT)], tags="mac")


@pytest.mark.long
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


@pytest.mark.long
def test_report_made_after_the_revocation_is_never_deleted():
    async def story(fleet):
        links = [set(each) for each in ("ca", "cd", "ab", "bd")]
        fleet.neighbours_of = lambda it: [
            each for each in fleet.boards if {each.name, it.name} in links
        ]
        a, b, c, d = await start(fleet, "abcd")
        delivered = watch_statuses(b)
        fleet.split(d)
        await fleet.office.revoke("a", d)
        await fleet.wait(20)
        await c.end("kill")
        await fleet.wait(15)
        assert b.device.world.snapshot().status["c"].by == "a"
        await a.end("stop")
        fleet.heal(d)
        await fleet.wait(30)
        assert retained_states(fleet, "c") == {"lost"}
        assert all(each.payload for each in delivered)
        assert_one_world(fleet)

    run_fleet(story, 1, [release(PRESENT)], tags="mac")


@pytest.mark.long
@pytest.mark.parametrize("tags", ["mac", "signed"])
@pytest.mark.parametrize("end", ["kill", "stop"])
def test_clients_learn_that_a_revoked_device_is_lost_and_get_no_empty_message(tags, end):
    async def story(fleet):
        a, _, c = await start(fleet, "abc")
        await fleet.wait(10)
        delivered = watch_statuses(a)
        await c.end(end)
        await fleet.office.revoke("c", a)
        await fleet.wait(20)
        assert all(each.payload for each in delivered)
        assert b'"lost"' in delivered[-1].payload
        await start(fleet, "d")
        assert retained_states(fleet, "c") == {"lost"}
        assert not any("c" in each.device.world.snapshot().status for each in fleet.running)
        assert_one_world(fleet)

    run_fleet(story, 1, [release(PRESENT)], tags=tags)


@pytest.mark.slow
def test_stopped_device_never_shows_as_lost_in_the_world_when_it_is_revoked():
    async def story(fleet):
        a, _, c = await start(fleet, "abc")
        await c.end("stop")
        await fleet.office.revoke("c", a)
        await fleet.add("d", release(PRESENT), is_leaf=False).start()
        for _ in range(100):
            await asyncio.sleep(0.05)
            shown = (each.device.world.snapshot().status.get("c") for each in fleet.running)
            assert "lost" not in {each.state for each in shown if each}
        assert retained_states(fleet, "c") == {"lost"}

    run_fleet(story, 1, [release(PRESENT)], tags="mac")


@pytest.mark.slow
def test_status_of_a_revoked_device_reaches_a_new_board_behind_a_hub(monkeypatch):
    link_up = Mesh.link_up

    def link_up_through_hub(mesh, name, *arguments, **options):
        link_up(mesh, name, *arguments, **options)
        mesh.neighbours.mark_hub_link(name)

    monkeypatch.setattr(Mesh, "link_up", link_up_through_hub)

    async def story(fleet):
        a, b = await start(fleet, "ab")
        await b.end("stop")
        await fleet.office.revoke("b", a)
        await start(fleet, "c")
        await fleet.wait(15)
        assert retained_states(fleet, "b") == {"lost"}
        assert_one_world(fleet)

    run_fleet(story, 1, [release(PRESENT)], tags="mac")


@pytest.mark.slow
def test_farewell_of_a_revoked_board_does_not_hide_that_its_successor_is_lost():
    async def story(fleet):
        (a,) = await start(fleet, "a")
        b = fleet.add("b", release(PRESENT), is_leaf=False)
        b.machine.wall_offset_ns = 86_400 * 10**9  # gives it the higher incarnation
        await b.start()
        await fleet.wait(5)
        await b.end("stop")
        await fleet.office.revoke("b", a)
        await fleet.wait(3)
        await a.end("stop")
        b.machine.wall_offset_ns = 0
        await start(fleet, "c")
        await replace(fleet, b)
        await b.end("kill")
        await fleet.wait(15)
        await a.start()
        await fleet.wait(15)
        assert retained_states(fleet, "b") == {"lost"}

    run_fleet(story, 1, [release(PRESENT)], tags="mac")


@pytest.mark.slow
def test_device_that_knows_of_its_own_revocation_does_not_repeat_its_reports():
    async def story(fleet):
        a, b = await start(fleet, "ab")
        await b.end("kill")
        await fleet.wait(15)
        delivered = watch_statuses(a)
        await fleet.office.revoke("a", a)
        await fleet.wait(10)
        assert a.device.node.retained.has_revoked_proof(f"{PREFIX}/status/b")
        assert not delivered

    run_fleet(story, 1, [release(PRESENT)], tags="mac")


async def problems_during(fleet, seconds):
    found = set()
    for _ in range(seconds // 5):
        await fleet.wait(5)
        for board in fleet.running:
            problems = board.read(lambda device: device.report())["problems"]
            found |= {(board.name, each["kind"], each.get("do")) for each in problems}
    return found


@pytest.mark.long
def test_nobody_is_blamed_when_a_wiped_board_returns_after_revocations():
    async def story(fleet):
        a, b, _ = await start(fleet, "abc")
        operator = fleet.office.operators[0]
        await fleet.office.publish_model(operator, a, "drive", 1)
        await b.end("stop")
        await fleet.office.revoke(operator, a)
        await fleet.wait(20)
        await fleet.office.revoke("b", a)
        await replace(fleet, b)
        kinds = {kind for _, kind, _ in await problems_during(fleet, 30)}
        assert not kinds & {"refused_tags", "refused_messages", "link"}
        assert_one_world(fleet)

    run_fleet(story, 1, [release(PRESENT)], tags="mac")


@pytest.mark.long
def test_wiped_board_that_is_revoked_suspects_its_own_certificate():
    async def story(fleet):
        a, b, _ = await start(fleet, "abc")
        await b.end("stop")
        await fleet.office.revoke("b", a)
        b.lose_state(None)
        await b.start()
        found = await problems_during(fleet, 80)
        assert not [each for each in found if each[:2] == ("b", "device")]
        advice = [do for name, kind, do in found if name == "b" and kind in {"alone", "link"}]
        assert advice
        assert all("this device's certificate" in do for do in advice)

    run_fleet(story, 1, [release(PRESENT)], tags="mac")

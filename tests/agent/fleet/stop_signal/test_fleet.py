"""The hold after a start, and the stops of whole devices."""

import asyncio
import json
import shutil
from collections import defaultdict

import pytest

from flockmq.device import Device
from flockmq.testing import LocalFleet, network
from flockmq_agent.core.config.device_config import load
from flockmq_broker.base.runtime.wall_clock import wall_ms
from flockmq_broker.security.identity.member import DAY_MS, Role
from flockmq_broker.services.credentials import pem_payload
from tests.agent.fleet.stop_signal.robots import GO, STOP, causes, order
from tests.broker.security.identity.fleet import FleetIdentities
from tests.features.hall.commands.robots import curve_settings
from tests.support.waiting import until

ORDERS = "flock/v1/home/unconfirmed-setting/#"


def robot(name, **keys):
    return curve_settings(topic=f"{name}/speed") | {"device": name, **keys}


def stop_problems(device):
    problems = device.report()["problems"]
    return [each["what"] for each in problems if each["kind"] in {"stop", "signed"}]


@pytest.mark.virtual_time
@pytest.mark.parametrize("drives_alone", [False, True])
async def test_new_robot_waits_for_its_first_go_even_without_a_fleet(drives_alone):
    async with LocalFleet(sends_go=False) as fleet:
        r1 = await fleet.add_device(robot("r1", drive_alone=drives_alone))
        await fleet.restart("r1")
        r1 = fleet.device("r1")
        await asyncio.sleep(20)
        assert stop_problems(r1) == ["the robot waits for a `go`"]
        await order(r1, GO)
        assert not causes(r1)
        await fleet.restart("r1")
        await asyncio.sleep(1)
        assert causes(fleet.device("r1")) == (set() if drives_alone else {"start"})


@pytest.mark.virtual_time
@pytest.mark.parametrize("release", ["neighbour", "go", "key"])
async def test_robot_that_starts_without_its_fleet_waits(release):
    async with LocalFleet(sends_go=False) as fleet:
        await fleet.add_device(robot("r1", drive_alone=release == "key"))
        await order(await fleet.add_device({"device": "camera"}), GO)
        await until(lambda: not causes(fleet.device("r1")), "its permit")
        fleet.cut("r1")
        await fleet.restart("r1")
        r1 = fleet.device("r1")
        assert causes(r1) == {"start"}
        await asyncio.sleep(20)
        if release != "key":
            assert stop_problems(r1) == ["the robot waits for a `go`"]
            report = r1.report()
            assert report["commands"][0]["why"] == report["stop_reasons"]["start"]
            await (order(r1, GO) if release == "go" else fleet.heal())
        await until(lambda: not causes(r1), "its permit", within_s=1)


@pytest.mark.virtual_time
async def test_permit_crosses_a_broker_that_is_no_device():
    async with LocalFleet("hub", links=[("r1", "hub"), ("hub", "r2")], sends_go=False) as fleet:
        r1, r2 = await fleet.add_device(robot("r1")), await fleet.add_device(robot("r2"))
        await order(r1, GO)
        await until(lambda: not causes(r2), "its permit", within_s=1)


@pytest.mark.virtual_time
async def test_fleet_without_robots_requests_no_permits():
    async with LocalFleet() as fleet:
        a, _ = [await fleet.add_device({"device": name}) for name in "ab"]
        await asyncio.sleep(10)
        assert not a.world.resources("b").permit_request


@pytest.mark.virtual_time
async def test_robot_repeats_its_stop_signal():
    async with LocalFleet() as fleet:
        r1, signals = await fleet.add_device(robot("r1")), []
        r1.node.subscribe(signals.extend, prefixes=("local/flockmq/stop",))
        await asyncio.sleep(10)
        assert [signal.payload for signal in signals if not signal.rebuild][:9] == [b"{}"] * 9


@pytest.mark.virtual_time
async def test_lifted_stops_leave_one_order_and_bad_ones_change_nothing():
    async with LocalFleet() as fleet:
        r1, r2 = await fleet.add_device(robot("r1")), await fleet.add_device(robot("r2"))
        for value in STOP, GO, STOP:
            await order(r1, value)
        await asyncio.sleep(2)
        ((topic, stop, _),) = (each for each in r2.node.retained.entries(ORDERS) if each[1])
        for payload in b"", b"[]", b'{"manifest": {"counter": 1, "made_ms": 1}}':
            await r1.node.publish(topic, payload, qos=1, retained=True)
            await asyncio.sleep(1)
            assert causes(r1) == causes(r2) == {"operator"}
        await asyncio.sleep(61)
        assert r2.node.retained_value(topic) == stop


@pytest.mark.virtual_time
async def test_setting_can_stop_one_robot_but_exempts_none():
    async with LocalFleet() as fleet:
        r1, r2 = await fleet.add_device(robot("r1")), await fleet.add_device(robot("r2"))
        await order(r1, STOP, device="r2")
        assert (causes(r1), causes(r2)) == (set(), {"operator"})
        (advice,) = (each["do"] for each in r2.report()["problems"] if each["kind"] == "stop")
        assert "flockmq setting set flockmq-stop null --device r2" in advice
        await order(r1, "false", device="r2")
        await until(lambda: not causes(r2), "its end")
        await order(r1, STOP)
        assert causes(r2) == {"operator"}


@pytest.mark.virtual_time
async def test_robot_at_the_end_of_a_chain_follows_stop_and_go_at_once():
    async with LocalFleet(links=[("r1", "r2"), ("r2", "r3")]) as fleet:
        r1, _, r3 = [await fleet.add_device(robot(name)) for name in ("r1", "r2", "r3")]
        await asyncio.sleep(10)
        await order(r1, STOP)
        assert causes(r3) == {"operator"}
        await order(r1, GO)
        await until(lambda: not causes(r3), "its permit", within_s=0.5)


@pytest.fixture
def slow_radio(monkeypatch):
    """Let each link carry its frames one after the other, at 1 Mbit/s."""
    free_s, put = defaultdict(float), network._End._put

    def put_slowly(end, frames):
        loop = asyncio.get_running_loop()
        for frame in frames or [b""]:
            free_s[end] = max(free_s[end], loop.time()) + (len(frame) + 40) * 8 / 1e6
            loop.call_at(free_s[end], put, end, frames and [frame])

    monkeypatch.setattr(network._End, "_put", put_slowly)


@pytest.mark.slow
@pytest.mark.virtual_time
@pytest.mark.usefixtures("slow_radio")
async def test_returning_robot_does_not_obey_a_go_that_arrives_ahead_of_the_next_stop():
    async with LocalFleet() as fleet:
        r1, r2 = await fleet.add_device(robot("r1")), await fleet.add_device(robot("r2"))
        await order(r1, STOP)
        await until(lambda: causes(r2) == {"operator"}, "the first stop")
        fleet.cut("r2")
        await asyncio.sleep(10)
        await order(r1, GO)
        for _ in range(200):
            await r1.node.publish("log/r1", bytes(2000), qos=1)
        await order(r1, STOP)
        signals = []
        r2.node.subscribe(signals.extend, prefixes=("local/flockmq/stop",))
        await fleet.heal()
        await asyncio.sleep(10)
        assert all("operator" in json.loads(signal.payload) for signal in signals)
        await order(r1, GO)
        await until(lambda: not causes(r2), "the end of the stop")


@pytest.fixture
def identities(tmp_path):
    """Return a fleet with the operators `ann` and `bob`. `laptop` is a copy of the unused folder of `ann`."""
    made = FleetIdentities(tmp_path, now_ms=wall_ms() - DAY_MS)
    made.join("bob", Role.OPERATOR)
    shutil.copytree(made.join("ann", Role.OPERATOR), tmp_path / "laptop")
    for name in "r1", "r2":
        made.join(name)
    return made


def member(folder, name, *others):
    tls = {"identity": str(folder / name), "host": "127.0.0.1", "port": 0}
    dialled = [
        {"name": each.node.device, "host": "127.0.0.1", "port": each.node.link_port}
        for each in others
    ]
    keys = {"site": "town", "state": str(folder / f"state-{name}"), "broker": {"port": 0}}
    return Device(load(robot(name, tls=tls, neighbour=dialled, **keys)))


@pytest.mark.slow
async def test_stop_of_a_revoked_operator_holds_and_is_not_said_to_have_ended(identities, tmp_path):
    async with member(tmp_path, "r1") as r1:
        await order(r1, STOP, tmp_path / "bob")
        await r1.node.publish(
            "flock/v1/town/revocation/town", pem_payload(identities.revoke("bob"))
        )
        await until(lambda: r1.report()["identity"]["revoked"], "the revocation")
        assert stop_problems(r1) == ["the robot is told to stop"]
        async with member(tmp_path, "r2", r1) as r2:
            await until(lambda: causes(r2) == {"operator"}, "the stop at a new robot")
            await until(lambda: "r1" in r2.world.snapshot().members, "the other robot")
            await order(r2, GO, tmp_path / "ann")
            await until(lambda: not causes(r1) and not causes(r2), "its end")


@pytest.mark.slow
@pytest.mark.usefixtures("identities")
async def test_stop_counts_under_a_replaced_key(tmp_path):
    async with member(tmp_path, "r1") as r1:
        await order(r1, STOP, tmp_path / "ann")
    async with member(tmp_path, "r2") as r2:
        await order(r2, GO, tmp_path / "laptop")
        async with member(tmp_path, "r1", r2) as r1:
            await until(lambda: causes(r1) == causes(r2) == {"operator"}, "the stop")


@pytest.mark.slow
@pytest.mark.usefixtures("identities")
async def test_go_lifts_the_stops_that_its_own_identity_has_sent_elsewhere(tmp_path):
    async with member(tmp_path, "r1") as r1:
        await order(r1, STOP, tmp_path / "ann")
    async with member(tmp_path, "r2") as r2:
        await order(r2, GO, tmp_path / "ann")
        async with member(tmp_path, "r1", r2) as r1:
            await until(lambda: causes(r1) == {"start"}, "its end at a board that is still new")
            assert not causes(r2)


@pytest.mark.slow
@pytest.mark.usefixtures("identities")
async def test_unsigned_go_lifts_nothing(tmp_path):
    async with member(tmp_path, "r1") as r1:
        await order(r1, STOP, tmp_path / "ann")
        ((topic, _, _),) = r1.node.retained.entries("flock/v1/town/unconfirmed-setting/#")
        go = {"site": "town", "name": "flockmq-stop", "counter": 1, "made_ms": 1, "value": None}
        payload = json.dumps({"manifest": go | {"seen": [topic.split("/")[4]]}}).encode()
        await r1.node.publish(topic, payload, qos=1, retained=True)
        await r1.node.delivered()
        assert causes(r1) == {"operator"}

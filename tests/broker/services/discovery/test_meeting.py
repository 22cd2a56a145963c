"""Devices find each other whenever they come into range, and a settled fleet pays little for that."""

import asyncio
from collections import defaultdict
from contextlib import AsyncExitStack

import pytest

from flockmq import Device
from flockmq_broker.services.discovery.mdns import Mdns, OwnService
from flockmq_broker.services.discovery.repeated_query import RepeatedQuery
from tests.broker.services.discovery.air import DEVICE, Air

pytestmark = pytest.mark.virtual_time


class Swarm(Air):
    """Devices that only run mDNS. Those that have found each other count as linked while they are in range."""

    def __init__(self, monkeypatch):
        super().__init__(monkeypatch)
        self.found = defaultdict(dict)
        """By device: the port of each device that it has found."""
        self.can_link = True
        self._tasks = {}

    async def __aenter__(self):
        return self

    async def __aexit__(self, *_):
        for name in list(self._tasks):
            await self.stop(name)

    def start(self, names, site="field", port=1, fleet=""):
        for name in names:
            DEVICE.set(name)
            self._tasks[name] = asyncio.create_task(self._run(name, site, port, fleet))

    async def stop(self, name):
        self._tasks[name].cancel()
        await asyncio.wait([self._tasks.pop(name)])

    async def _run(self, name, site, port, fleet):
        found = self.found[name]
        await Mdns(
            OwnService(name.lower(), site, 1, "127.0.0.1", port, fleet),
            lambda other: found.update({other.name: other.port}),
            lambda other: found.pop(other, None),
            is_on_mesh=lambda other: self.can_link and other in found and self.reaches(name, other),
        ).run()


@pytest.fixture
def swarm(monkeypatch):
    return Swarm(monkeypatch)


@pytest.mark.long
async def test_two_pairs_that_started_apart_share_an_obstacle_when_they_meet(tmp_path, monkeypatch):
    air, devices = Air(monkeypatch), []
    air.places = dict.fromkeys("cd", "crater")
    async with AsyncExitStack() as stack:
        for name in "abcd":
            DEVICE.set(name)
            tables = {"broker": {"port": 0}, "discovery": {"mdns": True}}
            config = {"device": name, "site": "field", "state": str(tmp_path / name), **tables}
            devices.append(await stack.enter_async_context(Device(config)))
        hole = b'{"kind": "hole", "x_m": 3, "y_m": 1, "ttl_s": 600}'
        devices[0].node.ingress.client_publish(
            "local/flockmq/obstacle/h/report", hole, 1, retained=False
        )
        await asyncio.sleep(25)
        assert [len(each.world.snapshot().obstacles) for each in devices] == [1, 1, 0, 0]
        air.places.clear()
        await asyncio.sleep(10)
        assert [len(each.world.snapshot().obstacles) for each in devices] == [1, 1, 1, 1]
        await air.listen(30)
        assert air.answers == []


async def test_device_that_never_asks_again_is_found(swarm, monkeypatch):
    """Releases up to 0.10.0 are like that."""
    ask = RepeatedQuery.run
    monkeypatch.setattr(
        RepeatedQuery, "run", lambda self: ask(self) if DEVICE.get() == "a" else asyncio.sleep(0)
    )
    async with swarm:
        swarm.places["b"] = "crater"
        swarm.start("ab")
        await asyncio.sleep(30)
        swarm.places.clear()
        await asyncio.sleep(4)
        assert swarm.found == {"a": {"b": 1}, "b": {}}


@pytest.mark.parametrize("port", [1, 2])
async def test_cached_device_is_reported_again_when_it_returns(swarm, port):
    async with swarm:
        swarm.start("ab")
        await asyncio.sleep(20)
        swarm.places["b"] = "crater"
        await swarm.stop("b")
        swarm.start("b", port=port)
        await asyncio.sleep(30)
        assert swarm.found["a"].pop("b") == 1
        swarm.places.clear()
        await asyncio.sleep(7)
        assert swarm.found["a"] == {"b": port}


@pytest.mark.slow
@pytest.mark.parametrize(
    "size", [2, pytest.param(10, marks=pytest.mark.slow), pytest.param(100, marks=pytest.mark.long)]
)
async def test_settled_fleet_of_any_size_asks_equally_often_and_gets_no_answers(swarm, size):
    async with swarm:
        swarm.start(f"r{each}" for each in range(size))
        swarm.start("x", site="elsewhere")
        await asyncio.sleep(30)
        await swarm.listen(300)
        assert swarm.answers == []
        senders = [sender for sender, _ in swarm.queries if sender != "x"]
        assert len(set(senders)) == size
        assert len(senders) < 170 * (1 + size // 60), "a packet has room for 60 of these names"


async def test_devices_that_cannot_link_do_not_answer_every_query(swarm):
    async with swarm:
        swarm.can_link = False
        swarm.start("abcd")
        await asyncio.sleep(30)
        await swarm.listen(100)
        assert 4 <= len(swarm.answers) <= 4 * 6


async def test_two_fleets_with_the_same_names_ignore_each_other(swarm, caplog):
    async with swarm:
        swarm.start("ab", port=1, fleet="0000aaaa")
        await asyncio.sleep(5)
        swarm.start("AB", port=2, fleet="0000bbbb")
        swarm.start("c", port=3)  # an earlier release, which may belong to either
        await asyncio.sleep(10)
        assert (swarm.found["a"], swarm.found["A"]) == ({"b": 1, "c": 3}, {"b": 2, "c": 3})
    assert "rename one" not in caplog.text

"""How long the status of another device may still say that all is well."""

import asyncio
import time
from pathlib import Path

import pytest

from flockmq import Device
from flockmq.testing import LocalFleet
from flockmq_agent.core.problems.own_problems import ALONE_S
from flockmq_agent.fleet.status import part as status_part
from flockmq_agent.fleet.status.part import STATUS_S
from flockmq_broker.optional.bridge.client import mqtt_client
from tests.broker.optional.bridge.brokers import Cable, Habits, HostedBroker
from tests.support.waiting import until

pytestmark = pytest.mark.virtual_time


def problems(device):
    return [(each["device"], each["kind"]) for each in device.report()["problems"]]


@pytest.mark.long
@pytest.mark.parametrize(
    ("table", "keys"),
    [
        ("bridge", {"name": "cloud", "out": [{"filter": "out/#"}]}),
        ("bridge", {"name": "backbone", "sites": True}),
        ("hub", {"integrity": "none"}),
    ],
    ids=["bridge", "backbone", "hub"],
)
async def test_silence_of_a_broker_counts_towards_the_tolerated_outage(
    tmp_path, monkeypatch, table, keys
):
    # The kernel acknowledges on real time, which would look like a slow link.
    monkeypatch.setattr(mqtt_client.Client, "undelivered_bytes", 0)
    monkeypatch.setattr(mqtt_client, "IDLE_PING_FRACTION", 0)
    async with HostedBroker(Habits(mqtt5=False)) as broker, Cable(broker) as cable:
        config = {"device": "gate", "site": "farm", "state": str(tmp_path), "broker": {"port": 0}}
        config[table] = [{"host": "127.0.0.1", "port": cable.port, **keys}]
        async with Device(config) as device:
            await asyncio.sleep(2 * ALONE_S)
            assert ("gate", table) not in problems(device)
            cable.fall_silent()
            silent_from_s = time.monotonic()
            await until(lambda: ("gate", table) in problems(device), "the problem", 60)
            delay_s = time.monotonic() - silent_from_s
    assert ALONE_S <= delay_s <= ALONE_S + mqtt_client.PING_S + STATUS_S


@pytest.mark.long
async def test_new_problem_reaches_other_devices_with_the_next_check(monkeypatch):
    full = set()
    monkeypatch.setattr(
        status_part, "free_fraction", lambda state: 0.0 if Path(state).name in full else 0.5
    )
    async with LocalFleet() as fleet:
        a, _ = [await fleet.add_device({"device": name}) for name in "ab"]
        for phase_s in range(5):
            await until(lambda: problems(a) == [], "a healthy fleet", 60)
            await asyncio.sleep(phase_s)
            full.add("b")
            await until(lambda: problems(a) == [("b", "storage")], "the problem", 1.5 * STATUS_S)
            full.clear()


@pytest.mark.slow
async def test_flapping_problem_at_most_doubles_the_resources_messages(monkeypatch):
    monkeypatch.setattr(status_part, "free_fraction", lambda _: int(time.monotonic()) % 2 / 2)
    async with LocalFleet() as fleet:
        device, sent = await fleet.add_device({"device": "a", "site": "farm"}), []
        device.node.subscribe(sent.extend, prefixes=("flock/v1/farm/resources/",))
        await asyncio.sleep(100)
        assert 20 <= len(sent) <= 41

"""Tests that mesh and broker agree on retained values after random changes, disconnections and restarts."""

import asyncio
from random import Random

import pytest

from flockmq_broker.optional.bridge.client import mqtt_client
from flockmq_broker.optional.bridge.client.mqtt_client import BrokerAddress
from flockmq_broker.optional.bridge.connection import BridgeAt
from flockmq_broker.optional.bridge.election import announcements
from flockmq_broker.optional.bridge.filters import Filter
from flockmq_broker.optional.bridge.retained import sync as retained_sync
from tests.broker.node.fleet import start
from tests.broker.optional.bridge.brokers import Cable, VersionGate
from tests.support.waiting import until

BOTH = (Filter("both/#", 1),)


@pytest.fixture(autouse=True)
def short_intervals(monkeypatch):
    monkeypatch.setattr(announcements, "LISTEN_MS", 50)
    monkeypatch.setattr(announcements, "SETTLE_MS", 20)
    monkeypatch.setattr(retained_sync, "TOPICS_S", 0.1)
    monkeypatch.setattr(retained_sync, "ALL_S", 0.0)
    monkeypatch.setattr(mqtt_client, "BACKOFF_S_MAX", 0.1)


def values(node):
    return {topic: payload for topic, payload, _ in node.ingress.retained_matching("both/#")}


async def change(chance, nodes, numbers):
    """Change random values on both nodes, and return the last change of each topic for each node."""
    changes = [{} for _ in nodes]
    for _ in range(chance.randint(1, 12)):
        which, topic = chance.randrange(2), f"both/{chance.randrange(6)}"
        payload = b"" if chance.random() < 0.25 else b"%d" % next(numbers)
        nodes[which].publish_nowait(topic, payload, qos=1, retained=True)
        changes[which][topic] = payload
        if chance.random() < 0.3:
            await asyncio.sleep(0)
    for node in nodes:
        await node.committed()
    return changes


def bridge(node):
    return node.statistics().bridges[0]


async def start_device(directory, at):
    device = await start("lot", directory, bridges=[at])
    await until(lambda: bridge(device).state == "active", "the bridge")
    return device


async def change_both_sides(chance, numbers, cable, plant, device, directory, at):
    """Change values on both sides, sometimes while disconnected, and return the device, which sometimes restarts."""
    cut, restarts, before = chance.random() < 0.7, chance.random() < 0.3, values(device)
    if cut:
        cable.cut()
        await until(lambda: bridge(device).state == "away", "the disconnection")
    here, there = await change(chance, (device, plant), numbers)
    if restarts:
        await device.stop()
    cable.mend()
    again = await start_device(directory, at) if restarts else device
    wanted = {topic: value for topic, value in (before | there | here).items() if value}

    def agreed():
        settled = not again._bridges[0]._outward.unsent_topics()
        same = values(again) == values(plant)
        return settled and same and (not cut or values(again) == wanted)

    await until(agreed, f"equal values on both sides; after a disconnection {wanted}")
    return again


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
@pytest.mark.parametrize("cable_type", [Cable, VersionGate], ids=["mqtt-5", "mqtt-3.1.1"])
async def test_mesh_and_broker_agree_after_random_changes(tmp_path, cable_type, seed):
    chance, numbers = Random(seed), iter(range(1, 10_000))

    plant = await start("plant", tmp_path)  # the foreign broker: a node starts quickly
    async with cable_type(plant) as cable:
        address = BrokerAddress("127.0.0.1", cable.port)
        at = BridgeAt("plant", "home", address, BOTH, BOTH, tmp_path / "bridge.json")
        device = await start_device(tmp_path, at)
        for _ in range(4):
            device = await change_both_sides(chance, numbers, cable, plant, device, tmp_path, at)
        await device.stop()
    await plant.stop()

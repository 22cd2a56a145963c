"""Three sites with two gateways each go on when their broker fails under traffic."""

import contextlib

import pytest

from tests.broker.optional.bridge.brokers import needs_mosquitto, needs_nats
from tests.features.sites.certified import issue, mosquitto, nats_cluster, start
from tests.features.sites.traffic import Traffic
from tests.support.ports import free_ports

SITES = ("east", "north", "south")
GATEWAYS = ("till-1", "till-2")


@pytest.fixture
def folder(tmp_path, monkeypatch, call, request):
    """Certificates of all devices, and the broker's files."""
    monkeypatch.chdir(tmp_path)
    issue(call, dict.fromkeys(SITES, GATEWAYS), nats=3 * ("nats" in request.node.name))
    return tmp_path


@contextlib.asynccontextmanager
async def traffic(folder, ports):
    """All sites, with the ports of the broker where their gateways connect."""
    fleets = {}
    try:
        for site, own in ports.items():
            fleets[site] = await start(folder, site, GATEWAYS, own)
        async with Traffic(fleets) as running:
            await running.flows()
            yield running
    finally:
        for devices in fleets.values():
            for device in devices.values():
                await device.stop()


@pytest.mark.long
@needs_nats
async def test_all_have_the_right_state_after_a_node_of_a_nats_cluster_was_killed(folder):
    """The two gateways of a site are at different nodes."""

    async with nats_cluster(folder / "backbone") as (at, nodes):
        ports = {site: (at[number], at[number - 1]) for number, site in enumerate(SITES)}
        async with traffic(folder, ports) as running:
            nodes[0].kill()
            await running.flows()
            await running.settles()


@pytest.mark.slow
@needs_mosquitto
async def test_all_have_the_right_state_after_mosquitto_has_lost_its_data(folder):
    port, files = free_ports(1), folder / "backbone"
    async with contextlib.AsyncExitStack() as stack:
        async with mosquitto(files, port):
            running = await stack.enter_async_context(traffic(folder, dict.fromkeys(SITES, port)))
        (files / "mosquitto.db").unlink(missing_ok=True)
        async with mosquitto(files, port):
            await running.flows()
            await running.settles()

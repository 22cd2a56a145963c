"""All sites in Prometheus and on the live page."""

import aiohttp
import aiomqtt
import pytest

from flockmq_agent.core.config.device_config import HttpConfig
from tests.broker.optional.bridge.brokers import foreign, needs_mosquitto
from tests.features.sites.fleets import site
from tests.support.waiting import until


@pytest.mark.slow
@needs_mosquitto
async def test_one_device_shows_all_sites(tmp_path):
    options = {"http": HttpConfig(port=0)}
    async with (
        foreign("mosquitto", tmp_path) as broker,
        site(tmp_path, "north", ["n-1"], ["n-2"], port=broker.port) as north,
        site(tmp_path, "south", ["s-1"], port=broker.port, **options) as south,
        aiohttp.ClientSession() as session,
    ):
        for devices in (north, south):
            gateway = next(iter(devices.values()))
            await until(
                lambda at=gateway: at.report()["bridges"][0]["state"] == "active",
                "an active gateway",
            )
        await until(lambda: len(north["n-1"].world.snapshot().status) == 2, "both devices")
        address = south["s-1"].report()["http"]["address"]
        listed = []
        async with aiomqtt.Client("127.0.0.1", broker.port) as client:
            # The second total is no number for Prometheus. Summaries arrive in this order.
            for name, total in (("west", b"7"), ("west", b"9" * 400), ("young", b"1")):
                summary = b'{"by":"x","at_ms":1,"counts":{"people":%s}}' % total
                await client.publish(f"flock/v1/{name}/summary", summary, qos=1, retain=True)
                while not {"north", "south", name} <= {each["name"] for each in listed}:
                    async with session.post(f"{address}/page/sites", data="{}") as answer:
                        listed = (await answer.json())["sites"]
        async with session.get(f"{address}/metrics/sites") as answer:
            metrics = await answer.text()
    assert [(each["name"], each["away"]) for each in listed] == [
        ("north", False),
        ("south", False),
        ("west", True),
        ("young", True),
    ]
    assert 'flockmq_site_count{name="people",site="west"} 7.0' in metrics
    assert 'flockmq_site_there{site="north"} 1.0' in metrics
    assert 'flockmq_site_devices{site="south",state="up"} 1.0' in metrics

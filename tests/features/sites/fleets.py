"""Sites in this process, joined by a real broker."""

from contextlib import asynccontextmanager

import msgspec

from flockmq.device import Device
from flockmq.features.sites.messages import decode_interest
from flockmq_agent.core.config.device_config import (
    BrokerConfig,
    Config,
    HttpConfig,
    NeighbourConfig,
)
from flockmq_agent.core.config.tables.brokers import BridgeConfig
from tests.broker.optional.bridge.brokers import foreign


def backbone(port, **options):
    """The gateway's way to the other sites."""
    return BridgeConfig(name="backbone", host="127.0.0.1", port=port, sites=True, **options)


@asynccontextmanager
async def site(directory, name, gateways, others=(), *, port, **options):
    """A mesh in which each device dials the first; the gateways reach the other sites at a port."""
    devices = {}
    try:
        for device in (*gateways, *others):
            neighbours = [
                NeighbourConfig(name=known, host="127.0.0.1", port=devices[known].node.port)
                for known in list(devices)[:1]
            ]
            config = Config(
                device=device,
                site=name,
                state=str(directory / name / device),
                broker=BrokerConfig(port=0),
                neighbour=tuple(neighbours),
                bridge=(backbone(port),) if device in gateways else (),
                **options,
            )
            devices[device] = Device(config)
            await devices[device].start()
        yield devices
    finally:
        for device in devices.values():
            await device.stop()


@asynccontextmanager
async def two_sites(directory):
    """The north, and a device of the south with a page."""
    async with (
        foreign("mosquitto", directory) as broker,
        site(directory, "north", ["n-1"], ["n-2"], port=broker.port) as north,
        site(directory, "south", ["s-1"], port=broker.port, http=HttpConfig(port=0)) as south,
    ):
        await north["n-2"].node.publish("flock/v1/north/obstacle/n-2/seen-1", obstacle())
        yield north, south["s-1"], south["s-1"].report()["http"]["address"]


def wishes(device):
    """What a device of the south wants of other sites now."""
    wanted = decode_interest(
        device.node.retained_value(f"flock/v1/south/wanted/{device.node.device}")
    )
    return wanted.filters


def without_ttl(event):
    """An obstacle's event without its TTL, which shrinks while the event is stored."""
    return msgspec.json.encode(msgspec.json.decode(event) | {"ttl_ms": None})


def obstacle(kind="bicycle", version=1):
    """The payload of an obstacle that is there for ten minutes."""
    return msgspec.json.encode(
        {
            "kind": kind,
            "state": "present",
            "approach": "",
            "distance_m": 3.0,
            "version": version,
            "at_ms": 1_800_000_000_000,
            "ttl_ms": 600_000,
        }
    )

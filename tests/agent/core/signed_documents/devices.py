"""Devices with identities, linked over loopback."""

import contextlib

from flockmq.device import Device
from flockmq_agent.core.config.device_config import BrokerConfig, Config, NeighbourConfig, TlsConfig


@contextlib.asynccontextmanager
async def running(fleet, name, *others, **tls):
    """Run a device of site `town` that dials `others`. It keeps its state from one run to the next."""
    if not (fleet.directory / name).exists():
        fleet.join(name)
    config = Config(
        device=name,
        site="town",
        state=str(fleet.directory / f"state-{name}"),
        broker=BrokerConfig(port=0),
        tls=TlsConfig(identity=str(fleet.directory / name), host="127.0.0.1", port=0, **tls),
        neighbour=tuple(
            NeighbourConfig(name=each.node.device, host="127.0.0.1", port=each.node.link_port)
            for each in others
        ),
    )
    async with Device(config) as device:
        yield device

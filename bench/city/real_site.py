"""Measures a real site's traffic to a real Mosquitto that uses the files of `flockmq fleet backbone`."""

from __future__ import annotations

import asyncio
import sys
from typing import TYPE_CHECKING, Final, NamedTuple

from bench.common.processes import BenchFailed, free_port, program
from bench.common.tcp_proxy import TcpProxy
from bench.common.waiting import until
from bench.models.model_device import MODEL
from bench.models.versions import make_versions
from flockmq.device import Device
from flockmq_agent.core.config.device_config import (
    BrokerConfig,
    Config,
    ModelConfig,
    NeighbourConfig,
    SensorConfig,
    TlsConfig,
)
from flockmq_agent.core.config.tables.brokers import BridgeConfig

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

    from bench.common.processes import Processes

__all__ = ["Crossed", "measure"]

SITE: Final = "north"
DEVICES: Final = ("till-1", "till-2")
SETTLE_S: Final = 10.0
"""Time until both gateways have their roles, and the first summary is published."""
ROLLOUT_S: Final = 60.0
HOUR_S: Final = 3_600


class Crossed(NamedTuple):
    """Bytes on the connections of a site to the broker, in both directions, with TLS."""

    idle_hour: float
    """Bytes in an hour without remote subscriptions."""
    model_over_lacked: float
    """Bytes during the rollout of a version that the site lacks, divided by the size of its files."""


async def measure(
    processes: Processes, idle_s: float, network: Callable[[int], bytes]
) -> Crossed | str:
    """Let a site idle, then publish a model version to all sites. Return the reason if that is impossible."""
    if program("mosquitto") is None:
        return "mosquitto is not installed"
    folder = processes.directory("fleet")
    await _flockmq(folder, "fleet", "init", "shops")
    for name in DEVICES:
        await _flockmq(folder, "fleet", "issue", name, "--site", SITE, "--out", name)
    await _flockmq(folder, "fleet", "issue", "desk", "--role", "operator", "--out", "desk")
    await _flockmq(folder, "fleet", "backbone", "127.0.0.1")
    port = free_port()
    conf = folder / "backbone" / "mosquitto.conf"
    conf.write_text(conf.read_text().replace("listener 8883", f"listener {port} 127.0.0.1"))
    await processes.start_program("mosquitto", ["mosquitto", "-c", str(conf)], port)
    proxy = TcpProxy(port)
    await proxy.start()
    devices: list[Device] = []
    try:
        for name in DEVICES:
            devices.append(Device(_config(folder, name, devices, proxy.port)))
            await devices[-1].start()
        await asyncio.sleep(SETTLE_S)
        before = proxy.carried_bytes
        await asyncio.sleep(idle_s)
        idle_hour = (proxy.carried_bytes - before) * HOUR_S / idle_s
        (version,) = make_versions(folder, network, 1)
        before = proxy.carried_bytes
        to = ("--host", "127.0.0.1", "--port", str(port), "--identity", "desk")
        await _flockmq(folder, "model", "publish", f"{MODEL}-1", "--site", "all", *to)
        if not await until(lambda: all(map(_has_version, devices)), within_s=ROLLOUT_S):
            raise BenchFailed("the version did not reach all devices of the site")
        lacked = (proxy.carried_bytes - before) / version.size_bytes
    finally:
        for device in devices:
            await device.stop()
        await proxy.close()
    return Crossed(idle_hour, lacked)


def _has_version(device: Device) -> bool:
    return device.report()["models"].get(MODEL, {}).get("state") in {"watched", "active"}


def _config(folder: Path, name: str, devices: list[Device], port: int) -> Config:
    neighbours = [
        NeighbourConfig(name=each.node.device, host="127.0.0.1", port=each.node.link_port)
        for each in devices
    ]
    return Config(
        device=name,
        site=SITE,
        state=str(folder / f"state-{name}"),
        broker=BrokerConfig(port=0),
        tls=TlsConfig(identity=str(folder / name), host="127.0.0.1", port=0),
        neighbour=tuple(neighbours),
        bridge=(BridgeConfig(name="backbone", host="127.0.0.1", port=port, sites=True),),
        sensor=SensorConfig("bench.models.model_device:sensor", {"rate": 1.0}),
        model=ModelConfig(name=MODEL, features="bench.models.model_device:features"),
    )


async def _flockmq(folder: Path, *arguments: str) -> None:
    """Run a command of `flockmq`."""
    process = await asyncio.create_subprocess_exec(
        sys.executable,
        "-m",
        "flockmq",
        *arguments,
        cwd=folder,
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.STDOUT,
    )
    shown, _ = await process.communicate()
    if process.returncode:
        raise BenchFailed(f"flockmq {' '.join(arguments)}: {shown.decode().strip()}")

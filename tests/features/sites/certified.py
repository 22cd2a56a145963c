"""Sites whose devices have certificates, and a Mosquitto with exactly the files of `flockmq fleet backbone`."""

import asyncio
import contextlib

from flockmq.device import Device
from flockmq_agent.core.config.device_config import BrokerConfig, Config, NeighbourConfig, TlsConfig
from flockmq_broker.base.runtime.wall_clock import wall_ms
from flockmq_broker.security.authority.certificate_authority import Authority
from flockmq_broker.security.identity.member import Role
from tests.features.sites.fleets import backbone
from tests.support.ports import free_ports

NODES = ("127.0.0.1", "127.0.0.2", "127.0.0.3")


def issue(call, sites, *, nats=0):
    """Make an authority in the current folder, with devices by site, and the files of a broker or some nats-servers."""
    assert call("fleet", "init", "shops")[0] == 0
    for site, devices in sites.items():
        for name in devices:
            where = ("--site", site, "--out", f"{site}-{name}") if site else ("--out", name)
            assert call("fleet", "issue", name, *where)[0] == 0
    if nats:
        assert call("fleet", "backbone", "--nats", *NODES[:nats])[0] == 0
        return
    status, shown, _ = call("fleet", "backbone", "127.0.0.1")
    assert (status, "start it with `mosquitto -c backbone/mosquitto.conf`" in shown) == (0, True)


@contextlib.asynccontextmanager
async def mosquitto(folder, port):
    """A Mosquitto with the files in a folder, on a free port instead of 8883."""
    path = folder / "mosquitto.conf"
    text = path.read_text().replace("listener 8883", f"listener {port} 127.0.0.1")
    path.write_text(text)
    process = await asyncio.create_subprocess_exec(
        "mosquitto", "-c", str(path), stderr=asyncio.subprocess.DEVNULL
    )
    try:
        yield process
    finally:
        with contextlib.suppress(ProcessLookupError):
            process.kill()
        await process.wait()


@contextlib.asynccontextmanager
async def nats_cluster(folder):
    """The nats-servers with the files in a folder, on free ports. Yields ports and processes."""
    first, count = free_ports(6), len(list(folder.glob("node-*.conf")))
    ports = [first + number for number in range(count)]
    cluster = folder / "cluster.conf"
    text = cluster.read_text() if count > 1 else ""
    for number, host in enumerate(NODES):
        text = text.replace(f"@{host}:6222", f"@127.0.0.1:{first + 3 + number}")
    nodes = []
    try:
        for number, port in enumerate(ports):
            own = text.replace("0.0.0.0:6222", f"127.0.0.1:{first + 3 + number}")
            (folder / f"cluster-{number}.conf").write_text(own)
            node = (folder / f"node-{number + 1}.conf").read_text()
            node = node.replace("0.0.0.0:8883", f"127.0.0.1:{port}").replace(":4222", ":-1")
            path = folder / f"test-{number}.conf"
            path.write_text(node.replace("cluster.conf", f"cluster-{number}.conf"))
            nodes.append(
                await asyncio.create_subprocess_exec(
                    "nats-server", "-c", str(path), stderr=asyncio.subprocess.DEVNULL
                )
            )
        yield ports, nodes
    finally:
        for node in nodes:
            with contextlib.suppress(ProcessLookupError):
                node.kill()
            await node.wait()


@contextlib.asynccontextmanager
async def broker(kind, folder):
    """One of the two brokers, with the files in a folder. Yields its port."""
    if kind == "nats":
        async with nats_cluster(folder) as ((port,), _):
            yield port
    else:
        port = free_ports(1)
        async with mosquitto(folder, port):
            yield port


async def start(folder, site, names, port, model=None):
    """Start the devices of a site, all of which are gateways to the broker at a port, or at one port each."""
    devices = {}
    ports = [port] * len(names) if isinstance(port, int) else port
    for name, at in zip(names, ports, strict=True):
        neighbours = tuple(
            NeighbourConfig(name=known, host="127.0.0.1", port=devices[known].node.link_port)
            for known in list(devices)[:1]
        )
        devices[name] = Device(
            Config(
                device=name,
                site=site,
                state=str(folder / f"state-{site}-{name}"),
                broker=BrokerConfig(port=0),
                tls=TlsConfig(identity=str(folder / f"{site}-{name}"), host="127.0.0.1", port=0),
                neighbour=neighbours,
                bridge=(backbone(at),),
                model=model,
            )
        )
        await devices[name].start()
    return devices


def operators_of(folder, names):
    """Make an authority in a folder, and return the identity folders of operators."""
    now_ms = wall_ms()
    Authority.create(folder / "ca", "shops", now_ms)
    with Authority.at(folder / "ca", now_ms) as authority:
        for name in names:
            authority.create_identity_folder(folder / name, name, Role.OPERATOR, now_ms)
    return [folder / name for name in names]

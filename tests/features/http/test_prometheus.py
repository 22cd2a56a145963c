"""Prometheus itself reads a device with the shipped configuration, and answers the queries of the shipped dashboard."""

import asyncio
import contextlib
import json
import shutil
import subprocess
import time
from pathlib import Path

import aiohttp
import pytest
import yaml

from flockmq.device import Device
from flockmq.features.http.part import HttpPart
from flockmq_agent.core.config.device_config import (
    BrokerConfig,
    Config,
    HttpConfig,
    NeighbourConfig,
    TlsConfig,
)
from flockmq_broker.security.identity.member import Role
from tests.broker.security.identity.fleet import FleetIdentities
from tests.broker.security.identity.nodes import client_context
from tests.features.http.servers import ask
from tests.support.paths import ROOT
from tests.support.ports import free_ports

MONITORING = ROOT / "deploy" / "monitoring"
WITHOUT_A_MODEL = {"Capture to result, p99", "Readings without a result", "Models"}
WITHOUT_PROBLEMS = {"Dropped messages and refused clients", "Alerts"}

pytestmark = pytest.mark.skipif(
    shutil.which("prometheus") is None, reason="Prometheus is not installed: apt install prometheus"
)


@contextlib.asynccontextmanager
async def device_with_neighbour(fleet):
    """Start a device whose HTTP server is for other machines, and a neighbour."""

    def config(name, **tables):
        return Config(
            device=name,
            state=str(fleet.directory / f"{name}.state"),
            broker=BrokerConfig(port=0),
            tls=TlsConfig(identity=str(fleet.join(name)), host="127.0.0.1", port=0),
            **tables,
        )

    async with Device(config("b")) as b:
        neighbour = NeighbourConfig(name="b", host="127.0.0.1", port=b.node.link_port)
        http = HttpConfig(host="0.0.0.0", port=0)
        async with Device(config("a", neighbour=(neighbour,), http=http)) as a:
            yield a


@contextlib.contextmanager
def prometheus(directory, identity, port):
    """Run Prometheus on a device's port, and yield its address. Only places and times differ from what is shipped."""
    found = yaml.safe_load((MONITORING / "prometheus.yml").read_text())
    found["global"]["scrape_interval"] = "1s"
    found["rule_files"] = [str(MONITORING / name) for name in found["rule_files"]]
    (job,) = found["scrape_configs"]
    files = {key: str(identity / Path(path).name) for key, path in job["tls_config"].items()}
    job["tls_config"] = {**files, "server_name": "a"}
    job["static_configs"] = [{"targets": [f"127.0.0.1:{port}"]}]
    (directory / "prometheus.yml").write_text(yaml.safe_dump(found))
    address = f"127.0.0.1:{free_ports(1)}"
    options = {
        "config.file": directory / "prometheus.yml",
        "storage.tsdb.path": directory / "metrics",
        "web.listen-address": address,
    }
    command = ["prometheus", *(f"--{name}={value}" for name, value in options.items())]
    with (directory / "log").open("wb") as log:
        process = subprocess.Popen(command, stdout=log, stderr=log)
    try:
        yield f"http://{address}"
    finally:
        process.terminate()
        process.wait()


@pytest.mark.long
async def test_prometheus_reads_a_device_and_answers_the_dashboard(tmp_path):
    fleet = FleetIdentities(tmp_path, now_ms=time.time_ns() // 1_000_000)
    viewer = fleet.join("prometheus", Role.VIEWER)

    async def query(session, text):
        async with session.get("/api/v1/query", params={"query": text}) as answer:
            found = await answer.json()
            assert found["status"] == "success", found
            return found["data"]["result"]

    async def story():
        async with device_with_neighbour(fleet) as device:
            with prometheus(tmp_path, viewer, device._parts.require(HttpPart).port) as address:
                async with aiohttp.ClientSession(address) as session:
                    ready = False
                    while not ready:
                        await asyncio.sleep(0.1)
                        with contextlib.suppress(aiohttp.ClientError):  # it starts
                            ready = await query(session, "count_over_time(flockmq_link_up[1m]) > 1")
                    for panel in json.loads((MONITORING / "flockmq.json").read_text())["panels"]:
                        texts = [one["expr"].replace("$instance", ".*") for one in panel["targets"]]
                        found = [await query(session, text) for text in texts]
                        assert any(found) or panel["title"] in WITHOUT_A_MODEL | WITHOUT_PROBLEMS

    await story()


@pytest.mark.slow
async def test_metrics_follow_the_conventions(tmp_path):
    fleet = FleetIdentities(tmp_path, now_ms=time.time_ns() // 1_000_000)

    async def story():
        async with device_with_neighbour(fleet) as device:
            return await ask(
                device._parts.require(HttpPart), "/metrics", ssl=client_context(fleet, "desk")
            )

    text = (await story()).body
    found = subprocess.run(
        ["promtool", "check", "metrics"], input=text, capture_output=True, check=False
    )
    assert (found.returncode, found.stderr.decode()) == (0, "")

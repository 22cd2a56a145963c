"""`GET /healthz`, and the HTTP server of a whole device."""

import asyncio
import socket
import subprocess
import sys
from functools import cache
from io import StringIO

import msgspec
import pytest
from rich.console import Console

from flockmq.cli.commands.status.summary import render
from flockmq.device import PARTS, Device
from flockmq.features.http import installation
from flockmq.features.http.health import HealthCheck
from flockmq.features.http.part import HttpPart
from flockmq_agent.core.config.device_config import (
    BrokerConfig,
    Config,
    HttpConfig,
    NeighbourConfig,
)
from flockmq_agent.core.parts.base import Part
from flockmq_agent.core.problems.device_problems import DeviceProblems
from flockmq_agent.core.problems.own_problems import ALONE_S
from flockmq_agent.core.reports.fields import DeviceReport
from flockmq_agent.fleet.status.part import StatusPart
from flockmq_agent.world.reducer import World
from tests.features.http.servers import ask
from tests.support.paths import ROOT
from tests.support.ports import closed_port
from tests.support.power import FullDisk
from tests.support.waiting import until


async def test_device_serves_its_health(tmp_path):
    async def story(away):
        config = Config(
            device="a",
            state=str(tmp_path),
            broker=BrokerConfig(port=0),
            neighbour=(NeighbourConfig(name="b", host="127.0.0.1", port=away),),
            http=HttpConfig(port=0),
        )
        async with Device(config) as device:
            answer = await ask(device._parts.require(HttpPart), "/healthz")
            assert (answer.status, answer.json["status"]) == (200, "ok")
            assert (await ask(device._parts.require(HttpPart), "/healthz", "HEAD")).status == 200
            assert (
                device.report()["http"]["address"]
                == f"http://127.0.0.1:{device._parts.require(HttpPart).port}"
            )

    with closed_port() as away:
        await story(away)


async def test_device_runs_without_its_port(tmp_path):
    with socket.create_server(("127.0.0.1", 0)) as other:
        port = other.getsockname()[1]
        config = Config(
            device="a",
            state=str(tmp_path),
            broker=BrokerConfig(port=0),
            http=HttpConfig(port=port),
        )

        async def story():
            async with Device(config) as device:
                return device.report()

        report = await story()
    console = Console(file=StringIO(), width=200)
    render(msgspec.convert(report, DeviceReport), console)
    assert f"no HTTP server on 127.0.0.1:{port}: another program uses it" in console.file.getvalue()


def test_device_without_any_link_is_unhealthy_after_a_while(tmp_path):
    now_ns = 0
    problems = DeviceProblems(World("home", "a"), lambda: now_ns)
    health = HealthCheck("a", lambda: problems.now, is_private=False)
    alone = {"device": "a", "incarnation": 1, "uptime_s": 1.0, "known": {"b": {}}}
    problems.update(alone)
    now_ns = int(ALONE_S * 1e9)
    assert not health._failing()
    problems.update(alone)
    assert health._failing() == ["no link to any other device"]
    problems.update(alone | {"links": [{"name": "b", "established": True}]})
    assert not health._failing()
    problems.update(alone | {"known": {}})
    assert not health._failing()
    now_ns *= 2
    problems.update(alone | {"known": {}})
    assert health._failing(), "it has had a link"


@pytest.mark.slow
async def test_device_with_a_full_disk_is_unhealthy(tmp_path, monkeypatch):
    disk = FullDisk(monkeypatch, tmp_path)

    def is_reported(device):
        return "nothing can be stored" in str(device._parts.require(StatusPart).device_problems.now)

    config = Config(
        device="a", state=str(tmp_path), broker=BrokerConfig(port=0), http=HttpConfig(port=0)
    )
    async with Device(config) as device:
        disk.room = 0
        device.node.publish_nowait("t", b"1", qos=1)
        await until(lambda: is_reported(device), "a problem")
        answer = await ask(device._parts.require(HttpPart), "/healthz")
        assert answer.status == 503
        assert answer.json["problems"][0].startswith("nothing can be stored")
        disk.room = None
        await device.node.publish("t", b"2", qos=1)
        await until(lambda: not is_reported(device), "its end")
        assert (await ask(device._parts.require(HttpPart), "/healthz")).status == 200


@pytest.mark.long
def test_aiohttp_is_not_loaded_without_http():
    program = "import sys, flockmq.device; sys.exit('aiohttp' in sys.modules)"
    assert subprocess.run([sys.executable, "-c", program], check=False).returncode == 0


async def test_server_is_not_loaded_from_files_that_have_changed_since_the_start(
    tmp_path, monkeypatch
):
    (module := tmp_path / "installed" / "module.py").parent.mkdir()
    module.write_text("old")
    monkeypatch.setattr(installation, "_FOLDERS", [module.parent])
    monkeypatch.setattr(installation, "remember", cache(installation._fingerprint))
    tables = {"device": "a", "state": tmp_path / "a", "broker": {"port": 0}, "http": {"port": 0}}
    async with Device(tables) as device:
        http = device._parts.require(HttpPart)
        module.write_text("newer")
        _, writer = await asyncio.open_connection("127.0.0.1", http.port)
        await until(lambda: list(http.problems()), "the refusal")
        writer.close()
        (problem,) = http.problems()
        assert ("files have changed" in problem.why, problem.do) == (True, "restart the device")
        assert http.page is None
        with pytest.raises(ConnectionRefusedError):
            await asyncio.open_connection("127.0.0.1", http.port)


def test_parts_that_wait_for_the_server_have_only_routes():
    for spec in PARTS:
        if spec.has_only_routes:
            assert {
                name for name in vars(spec.load()) if name[0] != "_" and hasattr(Part, name)
            } == {"routes"}


@pytest.mark.long
def test_device_imports_no_http_server_before_its_first_client(tmp_path):
    tables = {"device": "a", "state": str(tmp_path), "broker": {"port": 0}, "http": {"port": 0}}
    program = f"""
import asyncio, sys
from flockmq import Device
async def main():
    async with Device({tables!r}) as device:
        device.report()
        print(sorted({{"aiohttp", "prometheus_client"}} & sys.modules.keys()))
asyncio.run(main())
"""
    assert subprocess.check_output([sys.executable, "-c", program], text=True, cwd=ROOT) == "[]\n"

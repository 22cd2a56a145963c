"""`memory`: compares the memory of a device with a small TFLite model with that of minimal programs.

The device is started as `flockmq run` does, and has a sensor. Its model is one dense layer. One bare program imports
the libraries of a device, a second one runs the model, and neither does anything else. Two processes are needed in any
case, since a damaged model may crash the process that runs it. The figure covers all processes, and counts each page
once.

The complete device also has amqtt's port, the page, an identity and a neighbour, which is not counted. It is
measured before and after its first HTTP request, which loads the server. Its peer is a Mosquitto with one TLS
connection, together with a paho program that runs the same model on each reading. That pair has no page and stores
nothing.

Of the device's private memory, Python with numpy takes 14 MB, other imports 18 MB, and the fork server and the worker
12 MB more. Most of those 12 MB are copy-on-write pages of Python and numpy, which both sides write to because Python
keeps reference counts in them.
"""

from __future__ import annotations

import asyncio
import sys
from typing import TYPE_CHECKING, Final

import aiohttp
import aiomqtt

from bench.brokers.brokers import start_mosquitto
from bench.brokers.tls import client_context, tls_listener
from bench.common.memory import Memory, memory_of
from bench.common.processes import BenchFailed, Processes, free_port, run_flockmq
from bench.common.procfs import family
from bench.common.progress import in_parts
from bench.common.result import BenchResult
from bench.models.tflite_file import dense
from flockmq.cli.apps.demo.fleet.identities import DESK, identity_of, make_fleet
from flockmq.models.packing.builder import VersionDescription, pack
from flockmq_agent.models.manifest import RolloutPolicy
from flockmq_agent.models.packages.package import write_package

if TYPE_CHECKING:
    from pathlib import Path

__all__ = ["run"]

_FLOCKMQ: Final = (sys.executable, "-P", "-m", "flockmq")
RESULT_S: Final = 60.0
SETTLE_S: Final = 5.0
_CONFIG: Final = """\
device = "lot-1"
site = "town"
state = "{folder}/state"

[broker]
port = {port}

[sensor]
factory = "flockmq.examples.parking_sensor:make"
options = {{ period_s = 0.5 }}
"""
_MODEL: Final = """
[model]
name = "occupancy"
features = "flockmq.examples.occupancy_features:make"
directory = "{folder}/models"
"""
_TLS: Final = """
[tls]
identity = "{fleet}/identity-{name}"
host = "127.0.0.1"
port = {tls_port}
"""
_NEIGHBOUR: Final = 'device = "lot-2"\nsite = "town"\n[broker]\nport = 0\n'
_COMPLETE: Final = """
[amqtt]
port = 0

[http]
port = {http_port}

[[neighbour]]
name = "lot-2"
host = "127.0.0.1"
port = {tls_port}
"""
_LIBRARIES: Final = """\
import os
os.environ["OPENBLAS_NUM_THREADS"] = "1"  # as devices do
import asyncio, sqlite3, ssl, sys, msgspec, numpy, uvloop
async def serve():
    server = await asyncio.start_server(print, "127.0.0.1", int(sys.argv[1]))
    await server.serve_forever()
uvloop.run(serve())
"""
_RUNTIME: Final = """\
import os
os.environ["OPENBLAS_NUM_THREADS"] = "1"
import socket, sys, numpy
from ai_edge_litert.interpreter import Interpreter
model = Interpreter(sys.argv[2], num_threads=1)
model.allocate_tensors()
taken = model.get_input_details()[0]
model.set_tensor(taken["index"], numpy.zeros(taken["shape"], taken["dtype"]))
model.invoke()
"""
_CLIENT: Final = """
import json, paho.mqtt.client as paho
def infer(client, _, message):
    model.set_tensor(taken["index"], numpy.array(json.loads(message.payload), taken["dtype"]))
    model.invoke()
    client.publish("result", json.dumps(model.get_tensor(model.get_output_details()[0]["index"]).tolist()))
client = paho.Client(paho.CallbackAPIVersion.VERSION2)
client.on_message = infer
client.connect("127.0.0.1", int(sys.argv[3]))
client.subscribe("reading")
client.loop_start()
"""
_WAIT: Final = """
listener = socket.create_server(("127.0.0.1", int(sys.argv[1])))
while True:
    listener.accept()
"""


async def run(*, quick: bool = False, only: list[str] | None = None) -> BenchResult:
    """Measure a device without a model, one with it, a complete one, the bare programs, and Mosquitto."""
    del only  # one system
    result = BenchResult("memory")
    found: dict[str, Memory] = {}
    async with Processes(timed=False) as processes:
        settle_s = 0.0 if quick else SETTLE_S
        for name, config in in_parts(
            (("device", _CONFIG), ("device with a model", _CONFIG + _MODEL + "unsigned = true\n"))
        ):
            found[name] = await _measure(await _start_device(processes, config), settle_s)
            await processes.clear()
        found["complete device"], found["after a request"] = await _measure_complete(
            processes, settle_s
        )
        await processes.clear()
        found["bare programs"] = await _measure_bare(processes)
        await processes.clear()
        if isinstance(peers := await _measure_mosquitto(processes, settle_s), str):
            result.add("mosquitto", missing=peers)
            result.add("mosquitto with a model", missing=peers)
        else:
            found["mosquitto"], found["mosquitto with a model"] = peers
    for name, memory in found.items():
        result.add(name, all_mb=memory.all_mb, own_mb=memory.own_mb, files_mb=memory.files_mb)
    result.ratios["model_mb"] = found["device with a model"].all_mb
    result.ratios["complete_mb"] = found["complete device"].all_mb
    return result


async def _measure_complete(processes: Processes, settle_s: float) -> tuple[Memory, Memory]:
    """Measure a complete device before and after its first HTTP request."""
    fleet, ports = processes.directory("fleet"), (free_port(), free_port())
    http_port = free_port()
    make_fleet(fleet, "town", ["lot-1", "lot-2"])
    path = processes.directory("neighbour") / "device.toml"
    path.write_text(_NEIGHBOUR + _TLS.format(fleet=fleet, name="lot-2", tls_port=ports[1]))
    await processes.start_program("lot-2", [*_FLOCKMQ, "run", "--config", str(path)], ports[1])
    config = (
        _CONFIG
        + _MODEL
        + _TLS.format(fleet=fleet, name="lot-1", tls_port=ports[0])
        + _COMPLETE.format(tls_port=ports[1], http_port=http_port)
    )
    as_operator = (
        "--host",
        "127.0.0.1",
        "-p",
        str(ports[0]),
        "--identity",
        str(identity_of(fleet, DESK)),
    )
    pid = await _start_device(processes, config, as_operator)
    before = await _measure(pid, settle_s)
    async with aiohttp.request("GET", f"http://127.0.0.1:{http_port}/", raise_for_status=True):
        pass
    return before, await _measure(pid, settle_s)


async def _start_device(
    processes: Processes, config: str, as_operator: tuple[str, ...] = ()
) -> int:
    """Start a device, and return its process id once its model runs, if it has one."""
    port, folder = free_port(), processes.directory("device")
    _pack_model(folder / "models" / "occupancy-1")
    path = folder / "device.toml"
    path.write_text(config.format(folder=folder, port=port))
    pid = await processes.start_program("lot-1", [*_FLOCKMQ, "run", "--config", str(path)], port)
    if _MODEL in config:
        package = str(folder / "models" / "occupancy-1")
        await run_flockmq("model", "publish", package, *(as_operator or ("-p", str(port))))
        async with aiomqtt.Client("127.0.0.1", port) as client:
            await client.subscribe("flock/v1/town/inference/lot-1/occupancy")
            await _wait_for_result(client)
    return pid


async def _measure(pid: int, settle_s: float) -> Memory:
    await asyncio.sleep(settle_s)
    return memory_of(family({pid})[pid])


def _pack_model(folder: Path) -> None:
    described = VersionDescription(
        "occupancy", "1", "a benchmark", RolloutPolicy(), 0.0, 1.0, 1, tolerance=None
    )
    write_package(folder, *pack(described, [("network.tflite", dense(4, 1, 1))]))


async def _wait_for_result(client: aiomqtt.Client) -> None:
    """Return when the model has run. Raises BenchFailed."""
    try:
        async with asyncio.timeout(RESULT_S):
            await anext(aiter(client.messages))
    except TimeoutError:
        raise BenchFailed("the model does not run") from None


async def _measure_bare(processes: Processes) -> Memory:
    """Measure a program with a device's libraries together with one that runs the model."""
    return memory_of(
        [await _start_python(processes, each) for each in (_LIBRARIES, _RUNTIME + _WAIT)]
    )


async def _measure_mosquitto(processes: Processes, settle_s: float) -> tuple[Memory, Memory] | str:
    """Measure Mosquitto alone, and with the program that runs the model; or return why that is impossible."""
    fleet, tls_port = processes.directory("fleet"), free_port()
    make_fleet(fleet, "town", ["lot-1", "lot-2"])
    broker = await start_mosquitto(
        processes, more=tls_listener(identity_of(fleet, "lot-1"), tls_port)
    )
    if isinstance(broker, str):
        return broker
    pid = await _start_python(processes, _RUNTIME + _CLIENT + _WAIT, str(broker.port))
    tls = client_context(identity_of(fleet, "lot-2"))
    async with aiomqtt.Client("127.0.0.1", tls_port, tls_context=tls) as neighbour:
        await neighbour.subscribe("result")
        await neighbour.publish("reading", "[[1, 0, 0, 1]]", retain=True)
        await _wait_for_result(neighbour)
        await asyncio.sleep(settle_s)
        return memory_of([broker.pid]), memory_of([broker.pid, pid])


async def _start_python(processes: Processes, source: str, *arguments: str) -> int:
    """Start a program with a port to listen on, the model's file and further arguments; return its process id."""
    port, model = free_port(), processes.directory("model") / "network.tflite"
    model.write_bytes(dense(4, 1, 1))
    command = [sys.executable, "-P", "-c", source, str(port), str(model), *arguments]
    return await processes.start_program("python", command, port)

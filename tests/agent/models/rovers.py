"""Whole rovers with certificates, real workers and agents, and an operator who uses the commands.

All rovers reach `r1` by a radio that can be switched off. An agent sends a reading only when the last one has its
result, so a single reading without a result stops its rover for good.
"""

import asyncio
import json
from contextlib import AsyncExitStack, suppress

import onnx.parser

from flockmq.cli.commands.doctor.device_toml import check_device_toml
from flockmq.device import Device
from flockmq_agent.core.config.device_config import load
from tests.support.program import run_cli
from tests.support.waiting import until

OLD_INPUTS = 'inputs.obs = "sensor/{device}/body/obs"\n'
NEW_INPUTS = OLD_INPUTS + 'inputs.tank = "sensor/{device}/tank/litres"\n'
FIRST = "(float[1,2] obs) => (float[1,1] speed) { speed = ReduceMax(obs) }"
WITH_TANK = "(float[1,2] obs, float[1,1] tank) => (float[1,1] speed) { most = ReduceMax(obs) speed = Add(most, tank) }"
LONGER_ROW = FIRST.replace("[1,2]", "[1,3]")


class Radio:
    """Relays TCP connections to a port that may change, while it is in range."""

    def __init__(self, target_port):
        self._target_port, self._writers, self._relays = target_port, [], []
        self.is_in_range = True

    async def __aenter__(self):
        self._server = await asyncio.start_server(self._relay, "127.0.0.1", 0)
        self.port = self._server.sockets[0].getsockname()[1]
        return self

    async def __aexit__(self, *_):
        self._server.close()
        self.leave_range()
        await asyncio.gather(*self._relays)

    def leave_range(self):
        self.is_in_range = False
        for writer in self._writers:
            writer.close()

    async def _relay(self, reader, writer):
        self._relays.append(asyncio.current_task())
        self._writers.append(writer)
        with suppress(OSError):
            if self.is_in_range:
                far_reader, far_writer = await asyncio.open_connection(
                    "127.0.0.1", self._target_port()
                )
                await asyncio.gather(_copy(reader, far_writer), _copy(far_reader, writer))
        writer.close()


async def _copy(reader, writer):
    with suppress(OSError):
        while data := await reader.read(65536):
            writer.write(data)
    writer.close()


class Rover:
    """A device and its agent. `versions` has the version that has answered each reading."""

    def __init__(self, folder, name, radio):
        self.name, self.radio, self._path = name, radio, folder / f"{name}.toml"
        self.device = self._agent = None
        self.versions, self._answers = [], {}

    def configure(self, inputs):
        text = (
            f'device = "{self.name}"\n[broker]\nport = 0\n'
            f'[tls]\nidentity = "identity-{self.name}"\nhost = "127.0.0.1"\nport = 0\n'
            f'[model]\nname = "drive"\ndeadline_ms = 60000\n{inputs}'
        )
        if self.name != "r1":
            text += f'[[neighbour]]\nname = "r1"\nhost = "127.0.0.1"\nport = {self.radio.port}\n'
        self._path.write_text(text)

    async def restart(self, inputs):
        await self.stop()
        self.configure(inputs)
        self.device = Device(load(self._path))
        await self.device.start()
        self.port = self.device.node.link_port
        self.device.node.subscribe(self._hear, waits_for_disk=False)

    async def stop(self):
        self.park()
        device, self.device = self.device, None
        if device is not None:
            await device.stop()

    def park(self):
        if self._agent is not None:
            self._agent.cancel()

    async def drive(self, **readings):
        """Start the agent once a version runs, and wait for a result."""
        self.park()
        await until(lambda: self.model.get("version"), f"a version on {self.name}")
        self._agent = asyncio.create_task(self._run_agent(readings))
        await self.drives_with()

    async def _run_agent(self, readings):
        while True:
            number = len(self.versions)
            self._answers.clear()
            self.send(number, **readings)
            while number not in self._answers:
                await asyncio.sleep(0.02)
            self.versions.append(self._answers[number])

    def send(self, number=0, *, length=2, has_tank=True):
        publish, topic = self.device.node.publish_nowait, f"flock/v1/home/sensor/{self.name}"
        if has_tank:
            publish(f"{topic}/tank", b'{"litres": 0}')
        publish(f"{topic}/body", json.dumps({"obs": [number] * length}).encode())

    def _hear(self, batch):
        for message in batch:
            if message.topic == f"flock/v1/home/inference/{self.name}/drive":
                result = json.loads(message.payload)
                self._answers[result["forecast"][0]] = result["version"]

    async def drives_with(self, version=None):
        """Wait for a further result, from this version if one is given."""
        before = len(self.versions)
        await until(
            lambda: len(self.versions) > before and version in {None, self.versions[-1]},
            f"a result of version {version} on {self.name}",
        )

    async def reaches(self, version, state):
        """Wait for the state of a version, and return its reason."""
        await until(
            lambda: [*map(self.model.get, ("about", "state"))] == [version, state],
            f"{version} {state} on {self.name}",
        )
        return self.model["reason"]

    @property
    def model(self):
        return self.device.report()["models"].get("drive", {})

    @property
    def problems(self):
        return json.dumps(self.device.report()["problems"])

    async def doctor(self):
        """Return what `doctor` finds about the model."""
        findings = await asyncio.to_thread(lambda: list(check_device_toml(self._path)))
        return [
            f"{finding.state} {finding.what}"
            for finding in findings
            if "model drive" in finding.what
        ]


class Rovers(AsyncExitStack):
    """A fleet in `folder`, which must be the working directory."""

    def __init__(self, folder):
        super().__init__()
        self._folder, self._rovers = folder, {}
        assert run_cli("fleet", "init")[0] == 0
        assert run_cli("fleet", "issue", "desk", "--role", "operator")[0] == 0

    async def add(self, name, inputs):
        await self.run(f"fleet issue {name}")
        radio = await self.enter_async_context(Radio(lambda: self._rovers["r1"].port))
        rover = self._rovers[name] = Rover(self._folder, name, radio)
        self.push_async_callback(rover.stop)
        await rover.restart(inputs)
        return rover

    async def run(self, command, *, fails=False):
        """Run a command, and return its output in one line."""
        status, *printed = await asyncio.to_thread(run_cli, *command.split())
        assert bool(status) == fails, printed
        return " ".join("".join(printed).split())

    async def model(self, command, *, fails=False, operator="desk"):
        """Run a command of `flockmq model` as an operator at r1."""
        return await self.run(
            f"model {command} --identity identity-{operator} -p {self._rovers['r1'].port}",
            fails=fails,
        )

    async def publish(self, version, graph, options="", **more):
        model = onnx.parser.parse_model(f'<ir_version: 8, opset_import: ["" : 17]> g {graph}')
        (self._folder / "drive.onnx").write_bytes(model.SerializeToString())
        await self.run(
            f"model pack drive.onnx --name drive --version {version} --task speed --latency-factor 0"
        )
        return await self.model(f"publish drive-{version} --within 60 {options}", **more)

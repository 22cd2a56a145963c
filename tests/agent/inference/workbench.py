"""Packs models with the command, and runs them on devices that are configured in TOML."""

import asyncio
import json
import shlex
from contextlib import asynccontextmanager
from itertools import count

import msgspec
import numpy as np

from flockmq.device import Device
from flockmq_agent.core.config.device_config import load
from flockmq_agent.inference.consumer_check.part import ConsumerCheckPart
from flockmq_agent.models.packages.package import read_package
from tests.agent.fleet.stop_signal.robots import with_permit
from tests.agent.models.follow import payload
from tests.support.waiting import until

MODEL = '[model]\nname = "m"\n'


class Workbench:
    def __init__(self, folder, call):
        self.folder, self.call, self._numbers = folder, call, count(1)

    def pack(self, model, options="", labels=()):
        """Pack the next version. Return its draft, or None if it is refused, and what the command has printed."""
        version, file = str(next(self._numbers)), self.folder / "model"
        file.write_bytes(model)
        words, out = shlex.split(options), self.folder / f"m-{version}"
        if labels:
            (self.folder / "labels.txt").write_text("\n".join(labels))
            words += ["--labels", str(self.folder / "labels.txt")]
        status, *printed = self.call(
            "model", "pack", str(file), "--name", "m", "--version", version, "--task", "a test", "-o", str(out), *words
        )  # fmt: skip
        return None if status else read_package(out).draft, " ".join("".join(printed).split())

    def version(self, *arguments, **more):
        draft, printed = self.pack(*arguments, **more)
        assert draft, printed
        return draft

    async def upload(self, draft, running, options=""):
        """Publish a version with the command, which also uploads the files of its stages. Return its output."""
        words = f"model publish {self.folder}/m-{draft.version} --port {running.device.node.port} --within 60 {options}"
        status, printed, errors = await asyncio.to_thread(self.call, *words.split())
        assert status == 0, errors
        return " ".join(printed.split())

    @asynccontextmanager
    async def device(self, tables, name="pi", beside=None, top=""):
        tables = tables.replace("[model]", '[model]\nunsigned = true\ndirectory = "."')
        tables = tables.replace("[share]", "[share]\nunsigned = true")
        if beside is not None:
            node = beside.device.node
            tables += (
                f'\n[[neighbour]]\nname = "{node.device}"\nhost = "127.0.0.1"\nport = {node.port}'
            )
        path = self.folder / f"{name}.toml"
        path.write_text(f'device = "{name}"\n{top}\n[broker]\nport = 0\n{tables}')
        device = Device(config := load(path))
        async with with_permit(device) if config.is_robot else device:
            yield Running(device)


class Running:
    """A device, and the results that it has published."""

    def __init__(self, device):
        self.device, self._results, self._counters = device, asyncio.Queue(), count(1)
        self._local_device = device._context.local_device
        self._local_device.node.subscribe(self._note, waits_for_disk=False)

    def _note(self, batch):
        for message in batch:
            if message.topic.startswith(f"flock/v1/home/inference/{self._local_device.device}/"):
                self._results.put_nowait(json.loads(message.payload))

    async def publish(self, draft, **rollout):
        """Publish a version. Return why it has failed; empty if it runs."""
        draft = msgspec.structs.replace(
            draft, rollout=msgspec.structs.replace(draft.rollout, **rollout)
        )

        def status():
            return self.device.world.snapshot().model_status.get(
                (self._local_device.device, draft.name)
            )

        before = status() and status().manifest
        await self.device.node.publish(
            f"flock/v1/home/model/{draft.name}", payload(draft, next(self._counters), site="home")
        )
        await until(
            lambda: (
                status() and status().manifest != before and status().state in {"active", "failed"}
            ),
            "the trial",
        )
        return status().reason

    def send(self, *readings, sensor="s"):
        """Publish readings in one burst."""
        topic = f"flock/v1/home/sensor/{self._local_device.device}/{sensor}"
        for reading in readings:
            self._local_device.node.publish_nowait(
                topic, json.dumps(reading, default=np.ndarray.tolist).encode()
            )

    async def results(self, number):
        async with asyncio.timeout(60):
            return [await self._results.get() for _ in range(number)]

    async def ask(self, reading):
        self.send(reading)
        return (await self.results(1))[0]

    @property
    def worker(self):
        return self.device.report()["worker"]

    @property
    def problems(self):
        return "\n".join(
            f"{each.what}: {each.why}; {each.do}"
            for each in (
                *self.device._inference.problems(),
                *self.device._parts.require(ConsumerCheckPart).problems(),
            )
        )

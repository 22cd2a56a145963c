"""The processes of `swarm`: the two agents, and the hand-written program that stands in for flockmq on Mosquitto."""

from __future__ import annotations

import asyncio
import json
import math
import random
import socket
import time
from contextlib import AsyncExitStack
from pathlib import Path
from typing import TYPE_CHECKING, Final

import aiomqtt
import numpy as np

from bench.common.role import BenchRole

if TYPE_CHECKING:
    from collections.abc import Callable

__all__ = ["FOLDER", "MODEL_FILE", "SITE", "Agents", "ByHand"]

FOLDER: Final = Path(__file__).resolve().parents[2] / "deploy" / "swarm"
MODEL_FILE: Final = FOLDER / "drive-1.tflite"
SITE: Final = "swarm"
RESULT_TOPIC: Final = f"flock/v1/{SITE}/inference/b/drive"
ROCK: Final = json.dumps({"kind": "rock", "x_m": 0.5, "y_m": 0})
SLOW_MPS: Final = 0.1
"""Between the model's speed beside that rock, 0.01, and on a free way, 0.18."""
PAUSE_S: Final = (0.05, 0.15)
"""The pause before a rock is random, so that rocks meet a device's timers at any phase."""
MISSED_S: Final = 10.0
START_S: Final = 60.0


class _Clients(BenchRole):
    """A role with aiomqtt clients, which send without Nagle's algorithm."""

    def __init__(self) -> None:
        self._stack = AsyncExitStack()

    async def _connect(self, port: int) -> aiomqtt.Client:
        no_delay = [(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)]
        client = aiomqtt.Client("127.0.0.1", port, socket_options=no_delay)
        return await self._stack.enter_async_context(client)

    async def close(self) -> None:
        """Disconnect."""
        await self._stack.aclose()


class Agents(_Clients):
    """The agent that reports rocks, and its neighbour, which gets the results. One process has both, and one clock."""

    async def open(self, *, near_port: int, far_port: int, prefix: str) -> None:
        """Connect, and wait until a first rock has had its effect. Operations are published below `prefix`."""
        self._near, self._far = await self._connect(near_port), await self._connect(far_port)
        self._prefix, self._rocks = prefix, 0
        await self._far.subscribe(RESULT_TOPIC)
        await self._report_rock(START_S)

    async def report_rocks(self, *, count: int) -> list[float | None]:
        """Return the milliseconds from each rock to its result; None if there was none."""
        times_ms: list[float | None] = []
        for _ in range(count):
            await asyncio.sleep(random.uniform(*PAUSE_S))
            try:
                times_ms.append(await self._report_rock(MISSED_S))
            except TimeoutError:
                times_ms.append(None)
        return times_ms

    async def _report_rock(self, timeout_s: float) -> float:
        """Report a new rock, and remove it again. Return the time until the first result that reflects it."""
        self._rocks += 1
        topic = f"{self._prefix}/obstacle/rock-{self._rocks}"
        while len(self._far.messages):
            await anext(self._far.messages)
        began_s = time.monotonic()
        try:
            _, slowed_s = await asyncio.gather(
                self._near.publish(f"{topic}/report", ROCK, qos=1),
                self._until_speed(lambda speed: speed < SLOW_MPS, timeout_s),
            )
        finally:
            await self._near.publish(f"{topic}/remove", qos=1)
        await self._until_speed(lambda speed: speed > SLOW_MPS, timeout_s)
        return 1000 * (float(slowed_s) - began_s)

    async def _until_speed(self, fits: Callable[[float], bool], timeout_s: float) -> float:
        """Return the time at which a result with such a speed arrives."""
        async with asyncio.timeout(timeout_s):
            while True:
                message = await anext(self._far.messages)
                if fits(json.loads(message.payload)["outputs"]["speed"][0][0]):
                    return time.monotonic()


class ByHand(_Clients):
    """Keeps the obstacles in a dictionary, and runs the model after each change."""

    async def open(self, *, port: int) -> None:
        """Load the model, and subscribe."""
        from ai_edge_litert.interpreter import Interpreter  # noqa: PLC0415 - the agents do without it

        self._model = Interpreter(str(MODEL_FILE), num_threads=1)
        self._model.allocate_tensors()
        self._client = await self._connect(port)
        await self._client.subscribe(f"{SITE}/obstacle/+/+", qos=1)
        self._stack.callback(asyncio.create_task(self._decide()).cancel)

    async def _decide(self) -> None:
        model, rocks = self._model, {}
        inputs = {each["name"]: each["index"] for each in model.get_input_details()}
        outputs = {each["name"]: each["index"] for each in model.get_output_details()}
        async for message in self._client.messages:
            *_, name, verb = message.topic.value.split("/")
            if verb == "report":
                rocks[name] = json.loads(message.payload)
            else:
                rocks.pop(name, None)
            rock_m = min((math.hypot(r["x_m"], r["y_m"]) for r in rocks.values()), default=100)
            for key, index in inputs.items():
                model.set_tensor(index, np.array([[rock_m if key == "rock_m" else 0]], np.float32))
            model.invoke()
            result = {key: model.get_tensor(index).tolist() for key, index in outputs.items()}
            await self._client.publish(RESULT_TOPIC, json.dumps({"outputs": result}))

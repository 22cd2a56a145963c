"""Runs the team on virtual time: its own agent on whole devices, or the plain rovers with some way of sharing."""

from __future__ import annotations

import asyncio
from contextvars import copy_context
from functools import partial
from itertools import permutations
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

import aiomqtt

from bench.rovers.radio import Radio
from bench.rovers.row import Row
from bench.rovers.virtual_devices import VirtualDevices
from bench.rovers.workload import name_of
from bench.swarm.roles import SITE
from bench.team.folder import FOLDER, MODEL_FILE, ROVERS, load
from bench.team.plain import PlainRover
from bench.team.score import ScoredField
from flockmq import testing

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable
    from pathlib import Path

    from flockmq import Device

__all__ = ["score"]


def score(system: str, seed: int, loss: float, seconds: float, folder: Path) -> dict[str, float]:
    """Return the figures of one run. Devices go on running, so the process should end after one of flockmq."""
    if system != "flockmq":
        return testing.run(
            _score_plain(system, seed, loss, seconds), timeout=2 * seconds, seed=seed
        )
    row = Row.parse(f"virtual-{ROVERS}")
    fleet = VirtualDevices(row, folder, FOLDER / "rover.toml", MODEL_FILE)
    return fleet.run(_score_flockmq(fleet, seed, loss, seconds))


async def _score_flockmq(
    fleet: VirtualDevices, seed: int, loss: float, seconds: float
) -> dict[str, float]:
    await fleet.start()
    fleet.set_loss(loss)
    field, agents = ScoredField(seed), [load("agent") for _ in range(ROVERS)]
    async with asyncio.TaskGroup() as group:
        tasks = [
            group.create_task(
                _run_agent(agent, fleet.devices[rover], field, rover),
                context=fleet.contexts[rover].copy(),
            )
            for rover, agent in enumerate(agents)
        ]
        await asyncio.sleep(0)  # the rovers appear on the field
        figures = await field.score(lambda: [agent.goal["claim"] for agent in agents], seconds)
        for task in tasks:
            task.cancel()
    return figures


async def _run_agent(agent: Any, device: Device, field: ScoredField, rover: int) -> None:
    """Run the functions of agent.py, with calls in place of its socket and its threads."""
    hardware, name = field.hardware(rover), name_of(rover)

    async def publish(topic: str, payload: str = "") -> None:
        device.node.ingress.client_publish(topic, payload.encode(), 0, retained=False)

    async def results() -> AsyncIterator[Any]:
        async with device.messages(f"flock/v1/{SITE}/inference/{name}/{agent.MODEL}") as stream:
            async for each in stream:
                yield SimpleNamespace(
                    topic=aiomqtt.Topic(each.topic), payload=each.payload, retain=False
                )

    async def read(sensor: Callable[[], Any]) -> Any:
        return sensor()

    async def step() -> None:
        await agent.report_samples(mqtt, control)
        await agent.step(mqtt, control, f"flock/v1/{SITE}/sensor/{name}")

    mqtt = SimpleNamespace(publish=publish, messages=results())
    control = SimpleNamespace(rover=hardware, drive=hardware.drive, read=read, hangs=lambda: False)
    await asyncio.gather(agent.follow_model(mqtt, control), field.repeat(step))


async def _score_plain(system: str, seed: int, loss: float, seconds: float) -> dict[str, float]:
    field, now_s = ScoredField(seed), asyncio.get_running_loop().time
    links: list[list[Callable[[bytes], None]]] = [[] for _ in range(ROVERS)]

    def send(sender: int, payload: bytes) -> None:
        for link in links[sender]:
            link(payload)

    async def step(rover: PlainRover) -> None:
        rover.step(now_s())

    rovers = [
        PlainRover(name_of(at), field.hardware(at), partial(send, at)) for at in range(ROVERS)
    ]
    for sender, receiver in permutations(range(ROVERS), 2) if system != "none" else ():
        receive = rovers[receiver].receive
        links[sender].append(
            receive if system == "perfect" else _tcp((sender, receiver), loss, receive)
        )
    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(field.repeat(partial(step, rover))) for rover in rovers]
        figures = await field.score(lambda: [rover.claim for rover in rovers], seconds)
        for task in tasks:
            task.cancel()
    return figures


def _tcp(
    ends: tuple[int, int], loss: float, receive: Callable[[bytes], None]
) -> Callable[[bytes], None]:
    """Return the sending end of a link like those of the devices."""
    radio = Radio(ends, copy_context(), [])
    radio.loss, radio.receive = loss, receive
    return lambda payload: radio.send([payload])

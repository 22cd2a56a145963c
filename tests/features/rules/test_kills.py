"""Alerts on real devices while the acting one is killed again and again."""

import asyncio
import contextlib
import json
import sys
from collections import defaultdict
from random import Random

import aiomqtt
import pytest
from aiohttp import web

from tests.features.rules.servers import server
from tests.support.program import device, started
from tests.support.waiting import DEADLINE_S, until

PROGRAM = [
    sys.executable,
    "-c",
    """
from flockmq.features.rules import engine
engine.WAIT_NS = 6 * 10**9
from flockmq.cli.start import main
main()
""",
]
"""Devices that act a little sooner after a start."""
NAMES_A_KILL, ROUNDS = 25, 2
"""Each of so many values passes the limit so many times, and falls again: 100 alerts for each kill."""
SIDE = 50
"""Values that change at the same time."""
RULE = """
[[rule]]
name = "gas"
when = "sensor/+/+/ppm"
above = 10_000
pause_s = 1
webhook = "{webhook}"
publish = [{ topic = "fan/{name}", on = "ON", off = "OFF" }, { topic = "log/{name}", on = "ON", off = "OFF" }]
"""


def toml(folder, name, neighbours, webhook=""):
    path = folder / f"{name}.toml"
    text = f'device = "{name}"\nsite = "town"\n[broker]\nport = 0\n'
    for other, at in neighbours.items():
        text += f'[[neighbour]]\nname = "{other}"\nhost = "127.0.0.1"\nport = {at}\n'
    path.write_text(text + (RULE.replace("{webhook}", webhook) if webhook else ""))
    return path


class Fan:
    """What happens to one value: it rises until the alert is on, then falls until it is off."""

    def __init__(self, name):
        self.name = name
        self.alerts = []
        self.commands = defaultdict(list)
        self.ids, self.called = set(), set()
        """Of its alerts, and of those that the webhook got."""

    @property
    def is_done(self):
        return len(self.alerts) >= 2 * ROUNDS

    @property
    def ppm(self):
        return 0 if len(self.alerts) % 2 or self.is_done else 20_000


async def feed(client, fans):
    """Repeat each value, as a sensor does, until all have had their alerts."""
    while left := [fan for fan in fans.values() if not fan.is_done]:
        for fan in left[:SIDE]:
            await client.publish(f"flock/v1/town/sensor/c/{fan.name}", json.dumps({"ppm": fan.ppm}))
        await asyncio.sleep(0.2)


async def listen(client, fans, last_by):
    async for message in client.messages:
        first, *_, name = str(message.topic).split("/")
        if first in {"fan", "log"}:
            fans[name].commands[first].append(message.payload.decode())
        elif not message.retain:
            alert = json.loads(message.payload)
            if not alert.get("again"):
                fans[name].alerts.append(alert["state"])
                fans[name].ids.add(alert["id"])
                last_by.append(alert["by"])


async def story(folder, kills):
    fans = {f"n-{number}": Fan(f"n-{number}") for number in range(NAMES_A_KILL * kills)}

    async def answer(request):
        alert = await request.json()
        fans[alert["name"]].called.add(alert["id"])
        return web.Response(status=500 if random.random() < 0.02 else 200)

    random = Random(1)
    async with server(answer) as webhook:
        return await kill_again_and_again(folder, kills, fans, webhook)


async def kill_again_and_again(folder, kills, fans, webhook):
    """Kill whichever device acts, and start it again."""
    processes = {}
    with contextlib.ExitStack() as stack:
        _, port, _ = stack.enter_context(device(toml(folder, "c", {})))
        configs = {name: toml(folder, name, {"c": port}, webhook) for name in "ab"}
        for name, config in configs.items():
            processes[name] = stack.enter_context(
                started([*PROGRAM, "run", "--config", str(config)])
            )
        async with aiomqtt.Client("127.0.0.1", port, timeout=DEADLINE_S) as client:
            for topic in ("fan/+", "log/+", "flock/v1/town/alert/#"):
                await client.subscribe(topic, 1)
            by = []
            listening = asyncio.create_task(listen(client, fans, by))
            feeding = asyncio.create_task(feed(client, fans))
            for kill in range(kills):
                seen = 2 * len(fans) * ROUNDS * (kill + 1) // (kills + 1)
                await until(lambda seen=seen: len(by) >= seen, f"{seen} alerts", 5 * DEADLINE_S)
                acting = by[-1]
                processes[acting].kill()
                processes[acting].wait()
                command = [*PROGRAM, "run", "--config", str(configs[acting])]
                processes[acting] = stack.enter_context(started(command))
            await until(feeding.done, "all alerts", 5 * DEADLINE_S)
            await until(
                lambda: all(f.called >= f.ids for f in fans.values()), "all calls", 5 * DEADLINE_S
            )
            await asyncio.sleep(2)  # a repeated message would come now
            listening.cancel()
    return fans


@pytest.mark.long
@pytest.mark.parametrize("kills", [3, pytest.param(10, marks=pytest.mark.long)])
async def test_each_message_is_sent_exactly_once_while_the_acting_device_is_killed(tmp_path, kills):
    fans = await story(tmp_path, kills)
    wrong = {
        (fan.name, topic): fan.commands[topic]
        for fan in fans.values()
        for topic in ("fan", "log")
        if fan.commands[topic] != ROUNDS * ["ON", "OFF"]
    }
    assert not wrong
    assert all(fan.alerts == ROUNDS * ["on", "off"] for fan in fans.values())

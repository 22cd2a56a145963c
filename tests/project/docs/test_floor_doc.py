"""docs/floor.md and docs/commands.md: their tables of device.toml are valid, and their first examples work."""

import asyncio
import shlex

import pytest

from flockmq_agent.cli.commands.hall.hall import read_hall
from flockmq_agent.core.config.device_config import load
from flockmq_agent.device import Device
from tests.project.docs.pages import blocks
from tests.support.program import output_of
from tests.support.waiting import DEADLINE_S, until

FREE_PORT = "\n[broker]\nport = 0\n"


def configured(folder, text):
    path = folder / "device.toml"
    path.write_text(text + FREE_PORT)
    return load(path)


@pytest.mark.parametrize(
    "text", [each.text for each in blocks("docs/floor.md") if each.language == "toml"]
)
def test_tables_of_the_floor_are_valid(tmp_path, text):
    if text.startswith("# hall.toml"):
        (tmp_path / "hall.toml").write_text(text)
        read_hall(tmp_path / "hall.toml")
    else:
        configured(tmp_path, f'device = "gate"\n{text}')


async def test_two_observers_of_one_person_give_one_object(tmp_path):
    (block,) = blocks("docs/floor.md", "Try it")
    *scans, _ = map(shlex.split, block.lines)

    async with Device(configured(tmp_path, 'device = "gate"')) as device:
        for count, (_, _, topic, payload) in enumerate(scans, 1):
            await device.publish(topic, payload)
            await until(lambda n=count: len(device.world.floor("map").observers) == n, "the scan")
        kinds = sorted(each.kind for each in device.world.floor("map").objects.values())
        assert kinds == ["pallet", "person"]
        shown = await asyncio.to_thread(output_of, "status", "-p", device.node.port)
        assert "sensor left (local/flockmq/scan/left)" in shown


async def test_robot_without_a_model_version_commands_a_stop(tmp_path):
    toml, subscribe = blocks("docs/commands.md", "A robot")
    topic = subscribe.text.split()[-1]

    async with Device(configured(tmp_path, toml.text)) as device, asyncio.timeout(DEADLINE_S):
        assert (await anext(device.messages(topic))).payload == b"0.0"

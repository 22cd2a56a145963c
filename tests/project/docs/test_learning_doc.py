"""docs/teaching.md: its commands teach a device a label."""

import asyncio
import re
import shlex

import msgspec
import pytest

from flockmq_agent.core.config.device_config import load
from flockmq_agent.device import Device
from tests.support.paths import ROOT
from tests.support.program import output_of
from tests.support.waiting import until

PAGE = (
    (ROOT / "docs" / "teaching.md")
    .read_text()
    .partition("## Teaching labels")[2]
    .partition("\n## ")[0]
)
(TOML,) = re.findall(r"```toml\n(.*?)```", PAGE, re.DOTALL)
PACK, PUBLISH, MEASURE, TEACH, LABELS = re.search(r"```sh\n(flockmq.*?)```", PAGE, re.DOTALL)[
    1
].splitlines()
MODEL = ROOT / re.search(r"copy `(.*?)`", PAGE)[1]
_, _, TOPIC, _, READING = shlex.split(MEASURE)


def result(each):
    held = each.world.snapshot().inferences.get(("pump", "motion"))
    return held and held.message


@pytest.mark.slow
async def test_the_five_commands_teach_a_label(tmp_path):
    (tmp_path / "motion.tflite").write_bytes(MODEL.read_bytes())
    path = tmp_path / "device.toml"
    path.write_text(TOML.replace("[model]", "[broker]\nport = 0\n\n[model]"))

    async def run(command, *options):
        arguments = shlex.split(command, comments=True)[1:]
        return await asyncio.to_thread(output_of, *arguments, *options, cwd=tmp_path)

    async def measure(each):
        before = result(each)
        await each.node.publish(TOPIC, READING)
        await until(lambda: result(each) is not before, "a result")

    async def story():
        await run(PACK)
        config = load(path)
        async with Device(msgspec.structs.replace(config, state=str(tmp_path / "state"))) as each:
            port = "-p", str(each.node.port)
            await run(PUBLISH, *port)
            await until(lambda: each.report()["models"].get("motion", {}).get("version"), "1")
            await measure(each)
            await until(lambda: each._learner.report()["version"], "that it can learn")
            await run(TEACH, *port)
            await measure(each)
            assert result(each).label == "bearing worn"
            assert "bearing worn" in await run(LABELS, *port)

    await story()

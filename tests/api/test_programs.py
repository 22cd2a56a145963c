"""The whole programs that python.md and work-queues.md name. test_fleet.py runs the notebook."""

import asyncio
import contextlib
import re
import subprocess
import sys

import aiohttp
import pytest

import flockmq
from flockmq.examples import lidar, robot_tests, task_robot, web_service
from flockmq.testing import until
from tests.support.paths import ROOT
from tests.support.ports import free_ports
from tests.support.waiting import DEADLINE_S

PAGE = "".join(
    (ROOT / "docs/features" / name).read_text() for name in ("python.md", "work-queues.md")
)


@pytest.fixture(autouse=True)
def own_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


@contextlib.asynccontextmanager
async def running(*programs):
    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(each) for each in programs]
        yield
        for task in tasks:
            task.cancel()


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_two_robots_do_each_task_once():
    port = free_ports(2)
    one, other = ("robot-a", str(port)), ("robot-b", str(port + 1))

    async def story():
        near = flockmq.Neighbour("robot-a", "127.0.0.1", port)
        async with (
            running(task_robot.main(*one, *other), task_robot.main(*other, *one)),
            flockmq.Node("desk", port=0, neighbours=[near]) as desk,
        ):
            reports = desk.messages("done/+")
            await desk.linked("robot-a")
            for number in range(20):
                await desk.publish(f"tasks/{number}", "paint", qos=1)
            asyncio.get_running_loop().call_later(30, reports.close)
            return [each.payload.decode() async for each in reports]

    assert sorted(await story()) == sorted(f"tasks/{number}" for number in range(20))


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize("name", [each for each in vars(robot_tests) if each.startswith("test_")])
def test_tests_of_the_robots_pass(name):
    getattr(robot_tests, name)()


async def test_web_service_shows_the_scan_of_the_lidar_and_takes_tasks_and_calls():
    port = free_ports(2)

    async def ask(web, path, body=None):
        async with web.request("POST" if body else "GET", path, data=body) as response:
            is_json = response.content_type == "application/json"
            return response.status, await (response.json() if is_json else response.text())

    async def scan(web):
        while True:
            with contextlib.suppress(aiohttp.ClientConnectionError):
                status, answer = await ask(web, "/robots/robot-1/scan")
                if status == 200:
                    return answer
            await asyncio.sleep(0.05)

    async def story():
        near = flockmq.Neighbour("robot-1", "127.0.0.1", port)
        async with (
            asyncio.timeout(DEADLINE_S),
            running(
                lidar.main("robot-1", str(port)),
                web_service.main("robot-1", str(port), str(port + 1)),
            ),
            flockmq.Node("arm", port=0, neighbours=[near]) as arm,
            aiohttp.ClientSession(f"http://127.0.0.1:{port + 1}") as web,
        ):
            flockmq.Calls(arm).serve("dock", lambda request: {"at": request.json()["bay"]})
            tasks = arm.messages("tasks/+")
            assert (await scan(web))["ranges_m"][84:86] == [None, 1.5]
            await until(lambda: arm.retained_value("robot-1/drive") == b'{"stop":true}')
            assert await ask(web, "/tasks/7", '{"shelf": 3}') == (202, "")
            assert (await anext(tasks)).json() == {"shelf": 3}
            assert await ask(web, "/robots/arm/dock", '{"bay": 2}') == (200, {"at": 2})
            status, text = await ask(web, "/robots/robot-1/dock", "{}")
            assert (status, "has no service dock" in text) == (502, True)
            assert (await ask(web, "/robots/robot-2/scan"))[0] == 404
            assert (await ask(web, "/tasks/7", "{"))[0] == 400

    await story()


@pytest.mark.long
def test_programs_of_the_manual_pass_a_strict_type_check_and_see_only_public_names(tmp_path):
    """`mypy` checks those in flockmq/examples with all other sources."""
    blocks = re.findall(r"```python\n(.*?)```", PAGE, re.DOTALL)
    for number, block in enumerate(
        each for each in blocks if "import flockmq" in each or "from flockmq" in each
    ):
        (tmp_path / f"program_{number}.py").write_text(block)
    (tmp_path / "inner.py").write_text(
        "import flockmq\n\nflockmq.Node('a').fault_switch\nflockmq.Nod\n"
    )
    done = subprocess.run(
        [
            sys.executable,
            "-m",
            "mypy",
            "--strict",
            "--follow-imports=silent",
            "--cache-dir=/dev/null",
            ".",
        ],
        env={"MYPYPATH": str(ROOT)},
        capture_output=True,
        text=True,
        check=False,
    )
    inner, mistyped = [line for line in done.stdout.splitlines() if ": error:" in line]
    assert inner.startswith('inner.py:3: error: "Node" has no attribute "fault_switch"')
    assert mistyped.startswith('inner.py:4: error: Module has no attribute "Nod"')

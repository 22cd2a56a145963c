"""docs/guide/shared-state.md, run from its first command to its last. A command's comment says what it prints."""

import json
import shutil
from contextlib import ExitStack

import pytest

from tests.project.docs.pages import blocks, commands, running_on, wait_for
from tests.support.core_alone import delete_optional_features
from tests.support.networks import two_machines
from tests.support.paths import ROOT
from tests.support.program import poll_until
from tools.example_models import steer_model

PAGE, FOLDER = "docs/guide/shared-state.md", ROOT / "deploy" / "harbour"


@pytest.mark.parametrize(("language", "file"), [("python", "boat.py"), ("toml", "boat.toml")])
def test_page_quotes_the_folder(language, file):
    (quoted,) = (each.text for each in blocks(PAGE) if each.language == language)
    assert quoted in (FOLDER / file).read_text()


def test_model_is_the_one_that_the_tool_writes():
    assert (FOLDER / "steer.tflite").read_bytes() == steer_model()


def type_in(machine, line):
    command, _, comment = line.partition(" # ")
    if comment.startswith("has "):
        wait_for(machine, command, comment.removeprefix("has "))
    elif comment:
        assert comment.removeprefix("fails with: ") in machine.shell(f"! {command} 2>&1")
    else:
        machine.shell(command)


@pytest.mark.long
@pytest.mark.timeout(400)
@pytest.mark.skipif(shutil.which("ip") is None, reason="no iproute2")
@pytest.mark.parametrize("installed", [pytest.param("all", marks=pytest.mark.long), "core"])
def test_page_works_as_printed(tmp_path, monkeypatch, installed):
    if installed == "core":
        delete_optional_features(tmp_path, monkeypatch)
    copy, first, second, third, *lines = commands(PAGE)
    stop_at = next(number for number, line in enumerate(lines) if "90.0,80.0" in line)
    with two_machines(tmp_path) as (machine, _), ExitStack() as terminals:
        (machine.folder / "deploy").symlink_to(ROOT / "deploy")
        machine.options["cwd"] = machine.shell(f"{copy} && pwd").strip()

        def read(topic, options="-C 1 --payload-only"):
            return machine.shell(f"flockmq sub -p 1881 {options} '{topic}' || true")

        for line in first, second:
            terminals.enter_context(running_on(machine, line))
        with running_on(machine, third):
            poll_until(lambda: read("local/flockmq/agents"), lambda text: text.count('"up"') == 3)
            for line in lines[:stop_at]:
                type_in(machine, line)
            assert len(json.loads(read("local/flockmq/obstacles"))) == 2
            assert '"id":' in read("flock/v1/home/inference/boat-1/steer", "-C 30")
            wait_for(machine, "flockmq status -p 1881 || true", "All is well")
        for line in lines[stop_at:]:
            type_in(machine, line)
        assert "3,0" not in read("flock/v1/home/table/cells/+", "-W 1")

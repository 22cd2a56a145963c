"""Follows docs/guide/train.md on this machine, with the folder that docs/guide/team.md builds."""

import re
import shlex

import pytest

from tests.cli.apps.swarm.live import own_swarm
from tests.project.docs.guide.team_folder import make_team
from tests.project.docs.guide.terminal import TORCH_PYTHON, printed_line, shell
from tests.project.docs.pages import blocks, commands, section

PAGE = "docs/guide/train.md"
SCORE = re.compile(r"version (\d): ([\d.]+) pieces a minute, \d+ bumps")

needs_pytorch = pytest.mark.skipif(not TORCH_PYTHON, reason="needs tools/check_pytorch.sh")


@pytest.fixture
def folder(tmp_path):
    """The team's folder with the files of the page."""
    my_team = make_team(tmp_path)
    shell(blocks(PAGE)[0].text, my_team.parent)
    for block in blocks(PAGE):
        if name := re.match(r"# (\w+\.py)\n", block.text):
            (my_team / name[1]).write_text(block.text)
    return my_team


def follow(heading, folder):
    """Run a section's commands with the Python that has PyTorch, and return their output."""
    python = f'python() {{ {shlex.quote(TORCH_PYTHON)} "$@"; }}'
    return shell("\n".join([python, *commands(PAGE, heading)]), folder.parent)


def assert_quoted(heading, output, *texts):
    """Check that a section tells the reader to expect these texts, and that they were printed."""
    for text in texts:
        assert f"`{text}`" in section(PAGE, heading)
        assert text in output


@pytest.mark.long
@pytest.mark.timeout(3600)
@needs_pytorch
def test_model_from_pytorch_matches_its_teacher_and_is_rolled_out(folder):
    saved = "saved drive-2.onnx, drive-2.toml and cases-2.toml"
    assert_quoted("Train version 2", follow("Train version 2", folder), saved)
    options = blocks(PAGE, "Limit the outputs")[0].text
    assert f"# drive-2.toml\n{(folder / 'drive-2.toml').read_text()}" == options
    assert (folder / "cases.toml").read_text() in (folder / "cases-2.toml").read_text()

    compared = follow("Compare the versions", folder)
    print(compared)  # noqa: T201 - the page's figures
    pieces = {version: float(rate) for version, rate in SCORE.findall(compared)}
    assert list(pieces) == [
        each[0] for each in SCORE.findall(section(PAGE, "Compare the versions"))
    ]
    assert pieces["2"] >= 0.9 * pieces["1"] > 0

    assert commands(PAGE, "Roll it out") == [f"flockmq swarm run {folder.name}"]
    with own_swarm(folder) as swarm:
        printed = swarm.read("drive-2 --host", "has collected")
        published = shell(shlex.join(["flockmq", *printed_line(printed, "drive-2")]), folder.parent)
        assert_quoted("Roll it out", published, "test cases passed: 6", "5 devices running it")
        switched = swarm.read(*(f"r{number} | device: runs version 2" for number in range(1, 6)))
        assert_quoted("Roll it out", switched, "runs version 2 of drive")
        swarm.read("has collected")  # at the latest when new litter appears


@pytest.mark.long
@pytest.mark.timeout(1800)
@needs_pytorch
def test_environment_rewards_the_rules_and_serves_a_pytorch_library(folder):
    assert re.search(r"a reward of [1-9]", follow("The folder is an environment", folder))
    learned = follow("Use a reinforcement learning library", folder)
    assert re.search(r"total_timesteps +\| 1280", learned)
    assert "policy_gradient_loss" in learned

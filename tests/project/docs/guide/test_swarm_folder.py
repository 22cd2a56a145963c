"""docs/guide/swarm.md and the README quote deploy/swarm truly. tests/release/docker/test_swarm.py runs the page."""

import pytest

from tests.project.docs.pages import blocks
from tests.support.paths import ROOT
from tools.example_models import DRIVE_VERSIONS, drive_model

FOLDER = ROOT / "deploy" / "swarm"
PAGE = "docs/guide/swarm.md"


@pytest.mark.parametrize(("language", "file"), [("python", "agent.py"), ("toml", "rover.toml")])
def test_page_quotes_the_folder(language, file):
    (quoted,) = (each.text for each in blocks(PAGE) if each.language == language)
    assert quoted in (FOLDER / file).read_text()


def test_readme_quotes_the_settings():
    (quoted,) = (each.text for each in blocks("README.md") if each.language == "toml")
    assert quoted in (FOLDER / "rover.toml").read_text()


@pytest.mark.parametrize("version", DRIVE_VERSIONS)
def test_models_are_those_that_the_tool_writes(version):
    assert (FOLDER / f"drive-{version}.tflite").read_bytes() == drive_model(DRIVE_VERSIONS[version])

"""Builds the folder of docs/guide/team.md."""

from tests.project.docs.guide.terminal import shell
from tests.project.docs.pages import blocks, commands
from tests.support.paths import ROOT

FOLDER = ROOT / "deploy" / "team"
PAGE = "docs/guide/team.md"
(SETTINGS,) = (each.text for each in blocks(PAGE, "Describe the yard"))
(AGENT,) = (each.text for each in blocks(PAGE, "Claim a target"))


def make_team(parent):
    """Follow the page in an empty folder, and return the team's folder."""
    (parent / "deploy").symlink_to(FOLDER.parent)
    shell("\n".join(commands(PAGE, "Start from the template")), parent)
    folder = parent / "my-team"
    settings, agent = folder / "rover.toml", folder / "agent.py"
    settings.write_text(settings.read_text().partition("[floor]")[0] + SETTINGS)
    agent.write_text(AGENT)
    return folder

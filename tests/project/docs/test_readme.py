"""The README's commands are tested. The tests of Compose and of the demo run its subscriptions."""

from tests.project.docs.pages import commands


def test_every_command_belongs_to_a_tested_section():
    tested = {
        *commands("docs/features/compose.md"),
        *commands("docs/guide/install.md"),
        *commands("README.md", "Five devices in Docker Compose"),
        *commands("README.md", "The largest example: robots"),
    }
    others = [line.split()[:2] for line in commands("README.md") if line not in tested]
    assert others == [["make", "demo"], ["make", "test"]]

"""The README's commands are those that other tests run. guide/test_demo.py runs those that watch the demo."""

from tests.project.docs.pages import commands


def test_every_command_belongs_to_a_tested_section():
    tested = {
        *commands("docs/features/compose.md"),
        *commands("docs/guide/install.md"),
        *commands("README.md", "Watch it with mosquitto_sub"),
    }
    others = [line.split()[:2] for line in commands("README.md") if line not in tested]
    assert others == [["make", "demo"], ["make", "test"]]

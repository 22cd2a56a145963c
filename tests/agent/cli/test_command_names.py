"""Which commands `flockmq help` shows, and where they get the device to connect to from."""

import os
import sys

import pytest
import typer.main

from flockmq_agent.cli.connection.defaults import use_defaults
from flockmq_agent.cli.program import program
from flockmq_agent.cli.start import main
from flockmq_agent.contract.errors import ConfigError
from tests.support.program import output_of

SHOWN = """
run broker doctor demo sub pub trace status messages fleet model setting user
messages: record replay
fleet: init invite enroll issue list renew revoke remove keep
model: pack publish status rollback history detect teach labels
setting: set show history
user: add remove list
"""


def shown(command):
    return [name for name, each in command.commands.items() if not each.hidden]


def test_few_commands_are_shown():
    whole = typer.main.get_command(program())
    groups = [f"{name}: {' '.join(shown(whole.commands[name]))}" for name in shown(whole)[8:]]
    assert [" ".join(shown(whole)), *groups] == SHOWN.strip().splitlines()


@pytest.mark.parametrize("name", ["status", "top", "ca", "fleet", "record", "messages"])
def test_command_is_found_without_loading_all(name):
    assert list(typer.main.get_group(program(name)).commands) == [name]


@pytest.mark.parametrize(
    ("words", "usage"),
    [
        ("help", "flockmq [OPTIONS]"),
        ("-h", "flockmq [OPTIONS]"),
        ("help status", "flockmq status"),
        ("status -h", "flockmq status"),
        ("fleet -h", "flockmq fleet"),
        ("help fleet remove", "flockmq fleet remove"),
    ],
)
def test_help_is_found_in_every_way(words, usage, monkeypatch, capsys):
    monkeypatch.setattr(sys, "argv", ["flockmq", *words.split()])
    with pytest.raises(SystemExit) as ended:
        main()
    assert ended.value.code == 0
    assert f"Usage: {usage}" in capsys.readouterr().out


def test_device_to_connect_to_comes_from_a_file_unless_the_environment_names_one(
    tmp_path, monkeypatch
):
    monkeypatch.setattr(os, "environ", {"FLOCKMQ_PORT": "1885"})
    path = tmp_path / "flockmq.toml"
    use_defaults(path)
    path.write_text('host = "192.0.2.7"\r\nport = 1884\r\nuser = "anna"', encoding="utf-8-sig")
    use_defaults(path)
    assert os.environ == {
        "FLOCKMQ_PORT": "1885",
        "FLOCKMQ_HOST": "192.0.2.7",
        "FLOCKMQ_USER": "anna",
    }
    path.write_text('hots = "x"\n')
    with pytest.raises(ConfigError, match='"hots"; did you mean "host"'):
        use_defaults(path)


def test_status_shows_one_thing_at_a_time(monkeypatch, capsys):
    monkeypatch.setattr(sys, "argv", ["flockmq", "status", "--check", "--world"])
    with pytest.raises(SystemExit):
        main()
    assert "use only one of --check" in capsys.readouterr().err


@pytest.mark.parametrize("group", ["", "messages", "fleet", "model", "setting", "user"])
def test_no_line_of_a_list_of_commands_is_cut(group, monkeypatch):
    monkeypatch.setenv("COLUMNS", "80")
    assert "..." not in output_of("help", *group.split()).partition("Commands:")[2]

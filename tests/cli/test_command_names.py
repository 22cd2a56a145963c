"""Which commands `flockmq help` shows, and where they get the device to connect to from."""

import io
import os
import re
import sys

import pytest
import typer.main

from flockmq.cli.arguments import address_of
from flockmq.cli.connection.connect import target_of
from flockmq.cli.connection.defaults import use_defaults
from flockmq.cli.program import program
from flockmq.cli.start import main
from flockmq_agent.contract.errors import ConfigError
from tests.support.paths import ROOT
from tests.support.program import output_of
from tests.support.users import written


def shown(command):
    return [name for name, each in command.commands.items() if not each.hidden]


@pytest.fixture(scope="module")
def whole():
    return typer.main.get_command(program())


@pytest.mark.slow
def test_folders_match_the_shown_commands(whole):
    folders = (ROOT / "flockmq/cli/commands").glob("*/__init__.py")
    assert {each.parent.name for each in folders} == set(shown(whole))


def test_groups_hide_no_command(whole):
    for group in whole.commands.values():
        if hasattr(group, "commands"):
            assert shown(group) == list(group.commands)


def test_help_lists_every_documented_command(whole):
    documented = {
        words
        for page in [ROOT / "README.md", *ROOT.glob("docs/**/*.md")]
        if page.name != "integrity.md"  # its labels for key derivation look like commands
        for words in re.findall(
            r"(?:`|^ *|\$ )flockmq ([a-z]+)(?: ([a-z][a-z-]*))?", page.read_text(), re.MULTILINE
        )
        if words[0] in whole.commands  # sentences also begin with the product's name
    }
    assert {("model", "try"), ("fleet", "backbone")} <= documented
    assert {name for name, _ in documented} == set(shown(whole))
    for name, word in documented:
        if word and hasattr(group := whole.commands[name], "commands"):
            assert word in shown(group), name


@pytest.mark.parametrize("name", ["status", "fleet", "messages"])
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


def test_typed_options_count_before_defaults_and_paths_start_at_the_file(tmp_path, monkeypatch):
    monkeypatch.setattr(os, "environ", {})
    path, password = tmp_path / "flockmq.toml", written(tmp_path / "pw", "secret")
    path.write_text('host = "here:1884"\nport = 1885\nuser = "anna"\npassword_file = "pw"')
    use_defaults(path)
    assert os.environ["FLOCKMQ_PASSWORD_FILE"] == str(password)
    assert address_of("there:1886", 1885, None) == ("there", 1886)
    assert address_of("here:1884", 1887, None) == ("here", 1887)
    assert address_of("there", 1885, None) == ("there", 1885)
    with pytest.raises(ConfigError, match="leave one of them out"):
        address_of("there:1886", 1887, None)
    monkeypatch.setattr(sys, "stdin", io.StringIO("typed"))
    assert target_of("there", None, None, "anna", password).login.passwords == (b"secret",)
    assert target_of("there", None, None, "bob", password).login.passwords == (b"typed",)


def test_status_shows_one_thing_at_a_time(monkeypatch, capsys):
    monkeypatch.setattr(sys, "argv", ["flockmq", "status", "--check", "--world"])
    with pytest.raises(SystemExit):
        main()
    assert "use only one of --check" in capsys.readouterr().err


@pytest.mark.parametrize("group", ["", "swarm", "messages", "fleet", "model", "setting", "user"])
def test_no_line_of_a_list_of_commands_is_cut(group, monkeypatch):
    monkeypatch.setenv("COLUMNS", "80")
    assert "..." not in output_of("help", *group.split()).partition("Commands:")[2]

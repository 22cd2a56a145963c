"""Different ways to write paths, hosts and codes in command options."""

from pathlib import Path

import pytest
from typer.main import get_command

from flockmq.cli.arguments import address_of, host_of
from flockmq.cli.program import program
from flockmq_agent.contract.errors import ConfigError
from flockmq_broker.security.identity.certificates import public_key_of


@pytest.fixture
def home(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    monkeypatch.chdir(tmp_path)
    (tmp_path / "home").mkdir()
    return tmp_path / "home"


def test_tilde_in_a_path_is_expanded(home, call, quick_hashes):
    assert call("fleet", "init", "town", "--directory=~/ca").code == 0
    issued = call("fleet", "issue", "lot-1", "--directory=~/ca", "--out", "~/identity")
    assert issued.code == 0, issued.err
    assert (home / "identity" / "own.pem").is_file()
    assert call("user", "add", "anna", "--file=~/users", given="correct horse").code == 0
    assert (home / "users").is_file()


def options_of(command, *names):
    """Yield each option of each command, after the names of the command."""
    for name, inner in getattr(command, "commands", {}).items():
        yield from options_of(inner, *names, name)
    for option in command.params:
        yield names, option


@pytest.mark.slow
def test_nan_is_refused_by_every_command(call):
    """Limits alone let it through, since nan is neither too low nor too high."""
    numbers = [each for each in options_of(get_command(program())) if "float" in each[1].type.name]
    assert len(numbers) > 20
    for names, option in numbers:
        refused = call(*names, f"{option.opts[0]}=nan")
        assert (refused.code, "nan is not a number" in refused.err) == (2, True), (
            names,
            option.opts,
        )


def test_certificate_normalises_hosts(home, call):
    assert call("fleet", "init", "town").code == 0
    typed = ("mqtt://Lot-1.Example.", "[2001:DB8::7]", "192.0.2.7:8883")
    hosts = [part for host in typed for part in ("--host", host)]
    assert call("fleet", "issue", "lot-1", *hosts).code == 0
    pem = Path("identity-lot-1", "own.pem").read_bytes()
    _, names = public_key_of(pem)
    named = [str(name.value) for name in names if not str(name.value).startswith("spiffe:")]
    assert named[:3] == ["lot-1.example", "2001:db8::7", "192.0.2.7"]


@pytest.mark.parametrize(
    ("host", "port", "found"),
    [
        ("192.0.2.7", None, ("192.0.2.7", 1883)),
        ("mqtt://192.0.2.7:1884/", None, ("192.0.2.7", 1884)),
        ("192.0.2.7:1884", 1884, ("192.0.2.7", 1884)),
        ("fd00::1:1883", 7, ("fd00::1:1883", 7)),
    ],
)
def test_host_may_contain_the_port(host, port, found):
    assert address_of(host, port, None) == found


@pytest.mark.parametrize(
    ("host", "port", "reason"),
    [
        ("192.0.2.7:1884", 1885, "contains port 1884, but --port is 1885; leave one of them out"),
        ("mqtts://192.0.2.7", None, "asks for TLS, but this connection does not use it"),
        ("127..0.0.1", None, "for example, write 192.0.2.7"),
        ("", None, "has no host"),
    ],
)
def test_contradictory_options_are_refused(host, port, reason):
    with pytest.raises(ConfigError, match=reason):
        address_of(host, port, None)


def test_port_in_a_host_must_match_the_port_option():
    assert host_of("--listen", "[::1]:8884", 8884) == "::1"
    with pytest.raises(ConfigError, match="--port is 8884; use --port 7"):
        host_of("--listen", "[::1]:7", 8884)
    with pytest.raises(ConfigError, match="--listen"):
        host_of("--listen", "a b")


def test_enrolment_code_may_contain_spaces(monkeypatch, call):
    typed = []
    monkeypatch.setattr(
        "flockmq.cli.commands.fleet.enroll.enroll", lambda code, *_: typed.append(code)
    )
    call("fleet", "enroll", "abcde", "fgh1j", "--at", "192.0.2.7")
    assert typed == ["abcde fgh1j"]

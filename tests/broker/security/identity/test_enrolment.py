"""A new device is enrolled with a code: the code, the invitation, and the exchange over real TLS sockets."""

import asyncio
import contextlib
import re
import socket
import ssl
from datetime import timedelta
from pathlib import Path

import msgspec
import pytest

from flockmq.cli.commands.fleet import invite, new_config
from flockmq_agent.core.config.device_config import load
from flockmq_broker.base.errors import EnrolmentFailed
from flockmq_broker.base.runtime.wall_clock import wall_ms
from flockmq_broker.security.authority.certificate_authority import Authority
from flockmq_broker.security.authority.enrolment import (
    TRIES_MAX,
    EnrolmentAnswer,
    EnrolmentCode,
    EnrolmentRequest,
    Invitation,
    fingerprint,
    make_code,
    proof,
    read_code,
)
from flockmq_broker.security.identity import certificates
from flockmq_broker.security.identity.member import Role, WallClockReading
from flockmq_broker.security.trust import Trust
from tests.broker.security.identity.fleet import T_MS, FleetIdentities
from tests.support.ports import closed_port
from tests.support.program import DEADLINE_S, assert_one_line, running

CODE = EnrolmentCode(fingerprint(b"a certificate"), b"0123456789")


def question(code=CODE, request="one"):
    return EnrolmentRequest(request, proof(code, request))


# The code.


def test_code_is_read_as_people_type_it():
    text = str(CODE)
    assert re.fullmatch(r"([A-Z2-7]{5}-){8}[A-Z2-7]{5}", text)
    careless = text.lower().replace("-", " ").replace("o", "0").replace("i", "1").replace("b", "8")
    for typed in (text, text.replace("-", ""), f" {careless} "):
        assert read_code(typed) == CODE


def test_similar_characters_in_a_code_are_corrected():
    codes = [EnrolmentCode(fingerprint(bytes((number,))), b"0123456789") for number in range(50)]
    for code in codes:
        text = str(code)
        for typed in (text.replace("I", "1"), text.replace("L", "1"), text.replace("L", "i")):
            assert read_code(typed) == code
        assert read_code(text.replace("I", "l").replace("-", " \N{EN DASH} ")) == code
        assert read_code(text.translate(str.maketrans("OB", "08")).lower()) == code


@pytest.mark.parametrize("position", range(0, 45, 4))
def test_typing_error_in_a_code_is_detected(position):
    text = str(CODE).replace("-", "")
    wrong = text[:position] + ("A" if text[position] != "A" else "C") + text[position + 1 :]
    for typed in (wrong, text[:position], text + "A", "", "nonsense!"):
        with pytest.raises(EnrolmentFailed, match="has a typing error"):
            read_code(typed)


# An invitation.


def test_code_is_accepted_for_one_request_only():
    invitation = Invitation(CODE, until_s=10)
    assert invitation.check(question(), 1) == ""
    assert invitation.check(question(), 2) == ""
    assert "another device has used the code" in invitation.check(question(request="two"), 3)


def test_code_expires():
    invitation = Invitation(CODE, until_s=10)
    assert "has expired" in invitation.check(question(), 10)
    assert invitation.check(question(), 9.9) == ""


def test_number_of_wrong_codes_is_limited():
    invitation = Invitation(CODE, until_s=10)
    for _ in range(TRIES_MAX):
        guess = EnrolmentCode(CODE.fingerprint, b"9876543210")
        assert invitation.check(question(guess), 1) == "the code is wrong"
    assert "too many attempts" in invitation.check(question(), 1)


def test_proof_that_is_not_ascii_is_refused_and_counted():
    invitation = Invitation(CODE, until_s=10)
    assert invitation.check(EnrolmentRequest("one", "é" * 64), 1) == "the code is wrong"
    assert invitation.tries_left == TRIES_MAX - 1


def test_codes_are_random():
    codes = {make_code(b"a certificate") for _ in range(100)}
    assert len(codes) == 100
    assert {code.fingerprint for code in codes} == {CODE.fingerprint}


def test_proof_depends_on_request_and_authority():
    assert proof(CODE, "one") != proof(CODE, "two")
    other = EnrolmentCode(b"x" * len(CODE.fingerprint), CODE.secret)
    assert proof(CODE, "one") != proof(other, "one")


# Over TLS.


def test_certificate_names_the_site_once_sites_can_meet(tmp_path):
    """Also that of the first device: the broker where they meet knows it by its site."""
    fleet = FleetIdentities(tmp_path)
    with Authority.at(fleet.authority, T_MS) as authority:
        invited = invite.Invitee("till-1", Role.DEVICE, "north", [], [], 60)
        before = invite._site_of(authority, invited)
        authority.broker_credentials(["127.0.0.1"], T_MS, timedelta(days=1))
        assert (before, invite._site_of(authority, invited)) == ("", "north")


INVITE = ("fleet", "invite", "lot-3", "--listen", "127.0.0.1", "--port", "0")


@pytest.fixture
def here(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    return FleetIdentities(tmp_path, now_ms=wall_ms())


@contextlib.contextmanager
def inviting(*arguments):
    """Run `flockmq fleet invite lot-3`; give the process, its code and its port."""
    with running(*INVITE, *arguments) as process:
        process.stdout.readline()
        found = re.search(
            r"flockmq fleet enroll (\S+) --at 127.0.0.1:(\d+)", process.stdout.readline()
        )
        assert found, process.communicate()
        # `communicate` would return this line only if `readline` had not buffered it yet.
        assert "on a new board" in process.stdout.readline()
        yield process, found[1], int(found[2])


def test_address_of_the_default_route_is_shown_first(monkeypatch):
    """The bridge of a container engine sorts before most networks."""

    async def own_addresses(host):
        return ["10.0.0.1", "172.17.0.1", "192.0.2.2"]

    monkeypatch.setattr(invite, "own_addresses", own_addresses)
    monkeypatch.setattr(invite, "_default_route_address", lambda: "192.0.2.2")
    assert asyncio.run(invite._addresses_to_show("0.0.0.0")) == [
        "192.0.2.2",
        "10.0.0.1",
        "172.17.0.1",
    ]
    monkeypatch.setattr(invite, "_default_route_address", lambda: None)
    assert asyncio.run(invite._addresses_to_show("0.0.0.0"))[0] == "10.0.0.1"


def test_machine_without_a_network_shows_an_address_that_it_has(monkeypatch):
    async def own_addresses(host):
        raise OSError("this machine has no IPv4 address except loopback")

    monkeypatch.setattr(invite, "own_addresses", own_addresses)
    assert asyncio.run(invite._addresses_to_show("0.0.0.0")) == ["127.0.0.1"]
    assert asyncio.run(invite._addresses_to_show("::1")) == ["::1"]


@pytest.fixture
def expired_invitation(tmp_path, monkeypatch, capsys):
    """Returns what `invite` prints on a machine with these IPv4 addresses. It really listens on loopback."""
    FleetIdentities(tmp_path, now_ms=wall_ms())
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(invite, "listen_on", lambda *_: socket.create_server(("127.0.0.1", 0)))
    monkeypatch.setattr(invite, "_default_route_address", lambda: None)

    def printed(host, ipv4):
        async def own_addresses(_):
            if not ipv4:
                raise OSError("this machine has no IPv4 address except loopback")
            return ipv4

        monkeypatch.setattr(invite, "own_addresses", own_addresses)
        invitee = invite.Invitee("cellar", Role.DEVICE, "home", (), (), days=1)
        with pytest.raises(EnrolmentFailed, match="did not join"):
            invite.invite(tmp_path / "ca", invitee, host, 0, minutes=0)
        return capsys.readouterr().out

    return printed


@pytest.mark.parametrize(
    ("host", "ipv4", "shown", "has_remedy"),
    [
        ("0.0.0.0", [], "127.0.0.1", True),
        ("::", [], "[::1]", True),
        ("2001:db8::5", [], "[2001:db8::5]", False),
        ("0.0.0.0", ["192.0.2.5"], "192.0.2.5", False),
        ("127.0.0.1", ["127.0.0.1"], "127.0.0.1", False),
    ],
)
def test_invitation_names_the_remedy_for_ipv6_if_it_has_no_address_for_other_machines(
    expired_invitation, host, ipv4, shown, has_remedy
):
    printed = expired_invitation(host, ipv4)
    assert f" --at {shown}:" in printed
    assert ("on IPv6, specify this machine's address with --listen" in printed) == has_remedy


@pytest.mark.slow
def test_first_device_is_made_with_the_fleet_and_known_to_the_next(tmp_path, monkeypatch, call):
    """The new one finds it although their network passes no multicast."""
    monkeypatch.chdir(tmp_path)
    assert call("fleet", "init", "--device", "Kit chen")[0] == 2
    assert not (tmp_path / "ca").exists()
    status, out, err = call("fleet", "init", "--device", "kitchen")
    assert (status, err, "start it with `flockmq run`" in out) == (0, "", True)
    first = load(tmp_path / "device.toml")
    assert (first.device, first.site, first.discovery.mdns) == ("kitchen", "home", True)
    config = (tmp_path / "device.toml").read_text().replace('site = "home"', 'site = "farm"')
    (tmp_path / "device.toml").write_text(config)
    with inviting() as (process, code, port):
        options = ("--identity", "second/identity", "--config", "second/device.toml")
        (tmp_path / "second").mkdir()
        assert call("fleet", "enroll", code, "--at", f"127.0.0.1:{port}", *options)[0] == 0
        assert result_of(process)[0] == 0
    second = load(tmp_path / "second" / "device.toml")
    assert (second.site, second.discovery.seeds) == ("farm", ("127.0.0.1:8883",))
    again = call("fleet", "init", "--device", "kitchen", "--directory", "other")
    assert_one_line(again, "identity already contains an identity")
    assert not (tmp_path / "other").exists()


def test_invitation_names_a_site_only_if_one_is_given(monkeypatch, call):
    """Without a site, the new device gets that of the device here."""
    invited = []
    monkeypatch.setattr(invite, "invite", lambda _, whom, *__, **___: invited.append(whom.site))
    for options in ((), ("--site", "north")):
        assert call("fleet", "invite", "lot-3", *options)[0] == 0
    assert invited == ["", "north"]


def result_of(process):
    """Wait for a process; return its status and output."""
    out, err = process.communicate(timeout=DEADLINE_S)
    return process.returncode, out, err


def send_lines(port, *lines):
    """Send each line on a connection of its own, and return the answers."""

    async def story():
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
        answers = []
        for line in lines:
            reader, writer = await asyncio.open_connection("127.0.0.1", port, ssl=context)
            writer.write(line + b"\n")
            async with asyncio.timeout(DEADLINE_S):
                answers.append(await reader.readline())
            writer.transport.abort()
        return answers

    return asyncio.run(story())


@pytest.mark.slow
def test_device_joins_with_one_command(here, call):
    """Invalid requests before do not matter, and the new configuration can be loaded."""
    with inviting("--site", "town", "--seed", "192.0.2.7:8883") as (process, code, port):
        nested = b'{"more":' + b"[" * 2_000
        assert send_lines(port, b"nonsense", b"{}", b"[" * 20_000, nested) == [b"", b"", b"", b""]
        status, out, err = call("fleet", "enroll", code, "--at", f"127.0.0.1:{port}")
        assert status == 0, err
        assert "this is device lot-3 of fleet town; its identity is in identity\n" in out
        status, shown, problem = result_of(process)
        assert (status, shown.splitlines()[0], problem) == (0, "device lot-3 has joined", "")
    config = load(here.directory / "device.toml")
    assert config.http is not None
    assert (config.amqtt.port, config.amqtt.guarded, config.broker.port) == (1883, True, 1884)
    assert (config.device, config.site) == ("lot-3", "town")
    assert config.discovery.seeds == ("192.0.2.7:8883",)
    clock = WallClockReading(0, synchronised=False)
    assert Trust(here.directory / "identity", lambda: clock).identity.name == "lot-3"
    assert config.tls.identity == str(here.directory / "identity")
    result = call("fleet", "enroll", code, "--at", f"127.0.0.1:{port}")
    assert (result[0], "identity already contains an identity" in result[2]) == (2, True)


@pytest.mark.slow
def test_device_joins_although_its_device_toml_cannot_be_written(here, call):
    with inviting() as (process, code, port):
        status, out, _ = call(
            "fleet", "enroll", code, "--at", f"127.0.0.1:{port}", "--config", "nowhere/device.toml"
        )
        assert status == 0
        assert "nowhere/device.toml cannot be written: No such file or directory. Create it" in out
        assert 'device = "lot-3"' in out
        assert result_of(process)[0] == 0


@pytest.mark.slow
def test_wrong_codes_end_the_invitation(here, call):
    """That of another authority does not count: nothing is sent, not even a proof to guess the secret from."""
    with inviting() as (process, text, port):
        strange = EnrolmentCode(fingerprint(b"another"), b"0123456789")
        status, _, err = call("fleet", "enroll", strange, "--at", f"127.0.0.1:{port}")
        assert status == 2
        assert "did not create this code, and nothing was sent to it" in err
        code = read_code(text)
        wrong = str(EnrolmentCode(code.fingerprint, b"0123456789"))
        for _ in range(TRIES_MAX):
            status, _, err = call("fleet", "enroll", wrong, "--at", f"127.0.0.1:{port}")
            assert (status, err) == (2, "flockmq: the authority refuses: the code is wrong\n")
        status, _, err = result_of(process)
        assert (status, "too many attempts" in err) == (2, True)
    assert not (here.directory / "identity").exists()
    assert "0 members" in call("fleet", "list")[1]


@pytest.mark.slow
def test_code_enrols_one_device_whose_repeated_request_is_answered(here):
    with inviting() as (process, text, port):
        code = read_code(text)
        requests = [certificates.make_request(certificates.make_key()).decode() for _ in range(2)]
        first, second = (
            msgspec.json.encode(EnrolmentRequest(request, proof(code, request)))
            for request in requests
        )
        answers = [
            msgspec.json.decode(a, type=EnrolmentAnswer)
            for a in send_lines(port, first, second, first)
        ]
        assert answers[0] == answers[2]
        assert answers[0].certificate
        assert "another device has used the code" in answers[1].refused
        assert not answers[1].certificate
        assert process.poll() is None


def test_invitation_ends_after_its_time_limit(here, call):
    status, out, err = call(*INVITE, "--minutes", "0.01")
    assert (status, out.count("flockmq fleet enroll ")) == (2, 1)
    assert "lot-3 did not join within 0.01 minutes" in err


NOWHERE = "cannot listen on 203.0.113.1:8884: Cannot assign requested address; choose"


@pytest.mark.parametrize(
    ("arguments", "reason"),
    [
        (("fleet", "enroll", CODE, "--at", "a:b:c"), "is not HOST or HOST:PORT"),
        (("fleet", "enroll", "AAAAA", "--at", "h"), "has a typing error"),
        (("fleet", "invite", "lot-1"), "lot-1 already has a certificate"),
        (("fleet", "invite", "lot-3", "--listen", "203.0.113.1"), NOWHERE),
        (("fleet", "invite", "lot-3", "--seed", "h"), "--seed h has no port"),
        (("fleet", "invite", "lot-3", "--site", "A B"), "--site A B is not a valid id"),
    ],
    ids=lambda given: "",
)
def test_errors_are_one_line(here, call, monkeypatch, arguments, reason):
    monkeypatch.setattr("flockmq.cli.commands.fleet.enroll.RETRY_S", 0.0)
    here.join("lot-1")
    assert_one_line(call(*arguments), reason)


def test_authority_that_does_not_listen_is_a_one_line_error(here, call, monkeypatch):
    monkeypatch.setattr("flockmq.cli.commands.fleet.enroll.RETRY_S", 0.0)
    with closed_port() as port:
        told = call("fleet", "enroll", CODE, "--at", f"127.0.0.1:{port}")
    assert_one_line(told, f"no authority at 127.0.0.1:{port}: Connection refused; is")


@pytest.mark.parametrize(
    ("existing", "expected"),
    [
        ('device = "lot-3"\n', ["site", "tls", "discovery"]),
        ('device = "x"\nsite = "town"\n[tls]\nidentity = "identity"\n[discovery]\nmdns = true\n', ["device"]),
        ('device = "lot-3"\nsite = "town"\n[tls]\nidentity = "other"\n[discovery]\nmdns = true\n', ["tls"]),
        ('device = "lot-3"\nsite = "town"\n[tls]\nidentity = "identity"\n[discovery]\nmdns = true\n', []),
        ('device = "lot-3"\n[tlz]\n', ["device", "tls", "discovery"]),
    ],
    ids=["unencrypted", "of another device", "of another identity", "whole", "unusable"],
)  # fmt: skip
def test_missing_tables_of_an_existing_device_toml_are_named(tmp_path, existing, expected):
    config = tmp_path / "device.toml"
    config.write_text(existing)
    tables = new_config._tables("lot-3", "town", ["192.0.2.7:8883"], Path("identity"))
    missing = new_config._missing_tables(config, tables, tmp_path / "identity")
    assert [name for name in expected if name not in missing] == []
    assert bool(missing) == bool(expected)
    assert config.read_text() == existing


@pytest.mark.long
def test_gateway_gets_its_bridge_with_the_invitation(tmp_path, monkeypatch, call):
    monkeypatch.chdir(tmp_path)
    assert call("fleet", "init", "shops")[0] == 0
    gateway = ("fleet", "invite", "lot-3", "--backbone")
    assert_one_line(call(*gateway, "127.0.0.1"), "no backbone yet")
    assert call("fleet", "backbone", "127.0.0.1")[0] == 0
    assert_one_line(call(*gateway, "127.0.0.1", "--role", "viewer"), "only a device")
    assert_one_line(call(*gateway, "127.0.0.1:x"), "--backbone is not HOST")
    with inviting("--site", "north", "--backbone", "127.0.0.1:18883") as (process, code, port):
        assert call("fleet", "enroll", code, "--at", f"127.0.0.1:{port}")[0] == 0
        assert result_of(process)[0] == 0
    (bridge,) = load(tmp_path / "device.toml").bridge
    assert (bridge.host, bridge.port, bridge.sites) == ("127.0.0.1", 18883, True)

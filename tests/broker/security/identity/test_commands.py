"""The commands `flockmq fleet ...`, and how devices and `flockmq doctor` use identities."""

import re
import stat

import pytest

from flockmq.cli.commands.fleet import authority
from flockmq_broker.base.errors import SecretUnusable
from flockmq_broker.base.runtime.wall_clock import wall_ms
from flockmq_broker.security.authority.certificate_authority import Authority
from flockmq_broker.security.identity.limits import DAY_MS
from flockmq_broker.security.identity.member import WallClockReading
from flockmq_broker.security.trust import Trust
from flockmq_broker.services.credentials import system_moment
from tests.support.ports import closed_port
from tests.support.program import (
    assert_one_line,
    device,
    member_toml,
    output_of,
    poll_until,
    report,
    run_cli,
)


@pytest.fixture
def here(tmp_path, monkeypatch, call):
    monkeypatch.chdir(tmp_path)
    assert call("fleet", "init", "town")[0] == 0
    return tmp_path


@pytest.mark.long
def test_issue_renew_rotate_and_revoke_in_a_running_fleet(here):
    """Changes for lot-2 are published through lot-1."""
    for name in ("lot-1", "lot-2"):
        shown = output_of("fleet", "issue", name, cwd=here)
        assert f"own.key in identity-{name}, valid for 3650 days\n" in shown
        assert "`flockmq fleet publish --via HOST`" in shown
    output_of("fleet", "issue", "desk", "--role", "viewer", cwd=here)
    with device(member_toml(here, "lot-1")) as (_, plain, secured):
        config = member_toml(here, "lot-2", ("lot-1", secured))
        with device(config) as (_, other, _):
            linked = poll_until(lambda: report(other), lambda r: r["links"])
            assert [link["name"] for link in linked["links"]] == ["lot-1"]
            shown = output_of("status", "-p", secured, "--identity", "identity-desk", cwd=here)
            assert "identity: lot-1 of fleet town, certificate good, 3650 days left" in shown
            status = ("status", "-p", secured, "--identity", "identity-desk", "--expect")
            assert output_of(*status, "lot-1", cwd=here) != ""
            result = run_cli(*status, "lot-2", cwd=here)
            assert result.code == 2
            assert (
                "device lot-1 at 127.0.0.1, expected device lot-2: wrong name or role" in result.err
            )

            via = ("--via", f"127.0.0.1:{secured}")
            read_certificate = (here / "identity-lot-2" / "own.pem").read_bytes
            before = read_certificate()
            output_of("fleet", "renew", "lot-2", *via, cwd=here)
            poll_until(read_certificate, lambda now: now != before)

            assert "fleet key; it is number 2 now" in output_of(
                "fleet", "rotate-key", *via, cwd=here
            )
            for port in (plain, other):
                poll_until(
                    lambda port=port: report(port),
                    lambda r: r["identity"]["tags"]["fleet_key"] == 2,
                )
            assert "tags: mac, fleet key 2, 1 other signer known" in output_of(
                "status", "-p", plain
            )

            assert "revoked 2 certificates" in output_of("fleet", "revoke", "lot-2", *via, cwd=here)
            alone = poll_until(lambda: report(plain), lambda r: not r["links"])
            assert alone["identity"]["revoked"] == 2
            poll_until(lambda: report(plain), lambda r: r["identity"]["refused"].get("revoked"))
            shown = output_of("status", "-p", plain)
            assert re.search(r"certificates refused.*\n   revoked \(\d+\), most recently: ", shown)
            assert "most recently: device lot-2 at 127.0.0.1: revoked" in shown
        assert_one_line(run_cli("status", "-p", secured), "if this is its TLS port, add --identity")
    assert output_of("fleet", "list", cwd=here).splitlines()[0] == "fleet town: 2 members"


@pytest.mark.slow
def test_doctor_says_that_a_revoked_device_must_join_again(here, call):
    """Its certificate cannot be renewed."""
    config = member_toml(here, "lot-1")
    call("fleet", "issue", "lot-1")
    call("fleet", "revoke", "lot-1")
    with Authority.at(here / "ca", wall_ms()) as authority:
        revoked = authority.revocation_list(wall_ms())
    Trust(here / "identity-lot-1", system_moment).adopt_revocations(revoked)
    _, shown, _ = call("doctor", "--config", config)
    assert "certificate revoked" in shown
    assert f"delete {here / 'identity-lot-1'}, and run `flockmq fleet enroll`" in shown


@pytest.mark.slow
def test_doctor_checks_the_identity(here, call, monkeypatch):
    config = member_toml(here, "lot-1")
    _, shown, _ = call("doctor", "--config", config)
    assert "identity: there is no" in shown
    assert "flockmq fleet enroll" in shown
    call("fleet", "issue", "lot-1", "--days", "30")
    renewed_ms = authority.wall_ms() + 27 * DAY_MS
    monkeypatch.setattr("flockmq_broker.services.credentials.wall_ms", lambda: renewed_ms)
    _, shown, _ = call("doctor", "--config", config)
    assert "identity: device lot-1 of fleet town, certificate good, 3 days left" in shown
    assert "expires in 3 days: run `flockmq fleet renew lot-1 --via HOST` on the authority" in shown
    member_toml(here, "lot-9").write_text(config.read_text().replace('"lot-1"', '"lot-9"'))
    code, shown, _ = call("doctor", "--config", here / "lot-9.toml")
    assert code == 1
    assert "this device is lot-9" in shown


@pytest.mark.parametrize(
    ("spoil", "reason"),
    [
        (lambda folder: (folder / "own.key").chmod(0o644), "has mode 0644.*chmod 600"),
        (
            lambda folder: (folder / "own.pem").unlink(),
            "there is no .*own.pem; .*flockmq fleet enroll",
        ),
        (lambda folder: (folder / "own.pem").write_text("x"), "do not match"),
        (lambda folder: (folder / "revoked.json").write_text("x"), "cannot be read.*remove it"),
    ],
)
def test_unusable_identity_is_a_one_line_error(here, call, spoil, reason):
    call("fleet", "issue", "lot-1")
    spoil(here / "identity-lot-1")
    assert_one_line(call("run", "--config", member_toml(here, "lot-1")), reason)


def test_certificate_of_another_device_is_refused_at_start(here, call):
    call("fleet", "issue", "lot-1", "--out", "identity-lot-2")
    result = call("run", "--config", member_toml(here, "lot-2"))
    assert_one_line(result, "belongs to device lot-1 of fleet town, but this is device lot-2")


@pytest.mark.parametrize(
    ("arguments", "reason"),
    [
        (("init", "town"), "ca already contains an authority"),
        (("init", "Town", "--directory", "other"), "is not a valid name for a fleet"),
        (("issue", "Lot"), "is not a valid name for a member"),
        (("issue", "lot-1", "--host", "a b"), "'a b' is neither an address nor a host name"),
        (("issue", "lot-1", "--directory", "nowhere"), "there is no authority in nowhere"),
        (("renew", "lot-1"), "lot-1 has no valid certificate; members with one: none"),
        (("renew", "--out", "nowhere"), "nowhere"),
        (("renew", "a", "b", "--out", "x"), "--out is the folder of one member"),
        (("revoke", "lot-1"), "lot-1 has no valid certificate"),
        (("publish", "--via", "a:b:c"), "is not HOST or HOST:PORT"),
    ],
)
def test_errors_are_one_line(here, call, arguments, reason):
    assert_one_line(call("fleet", *arguments), reason)


def test_publication_without_a_device_is_a_one_line_error(here, call):
    with closed_port() as port:
        via = f"127.0.0.1:{port}"
        told = call("fleet", "publish", "--via", via)
    assert_one_line(told, f"nothing was published through {via}: ")


@pytest.mark.slow
def test_identity_folder_is_renewed_although_the_authority_has_a_newer_certificate(here, call):
    call("fleet", "issue", "desk", "--role", "operator", "--days", "5")
    shown = call("fleet", "renew", "desk")[1]
    assert "renewed desk" in shown
    assert "`flockmq fleet renew desk --out FOLDER`" in shown
    folder = ("fleet", "renew", "desk", "--out", here / "identity-desk", "--days", "50")
    assert "renewed desk" in call(*folder)[1]
    assert call("fleet", "renew", "--out", here / "identity-desk")[1] == "no renewal is due\n"
    assert "desk" not in call("fleet", "renew")[1]
    assert_one_line(
        call("fleet", "renew", "desk", "--days", "5"), "desk already has a certificate that"
    )


def test_people_are_named_before_their_certificates_end(here, call, monkeypatch):
    """Only their owner decides whether they get another one, and `fleet keep` looks every hour."""
    call("fleet", "issue", "guest", "--role", "viewer", "--days", "10")
    now_ms = authority.wall_ms()
    for days, is_named in ((6, False), (9.5, True)):
        monkeypatch.setattr(authority, "wall_ms", lambda days=days: now_ms + int(days * DAY_MS))
        shown = call("fleet", "renew")[1]
        assert ("`flockmq fleet renew guest --out FOLDER`" in shown) == is_named
        assert "renewed" not in shown


def test_authority_is_kept_while_the_disk_is_full(monkeypatch, capsys):
    def fail():
        raise SecretUnusable("book.json cannot be written: No space left on device")

    pauses = iter([None])
    monkeypatch.setattr(authority.time, "sleep", lambda _: next(pauses))
    with pytest.raises(StopIteration):
        authority.keep(fail)
    assert capsys.readouterr().err.count("No space left on device; retrying in 10 s") == 2


def test_failed_publication_of_a_revocation_can_be_made_up_for(here, call):
    call("fleet", "issue", "lot-1")
    assert_one_line(call("fleet", "revoke", "lot-1", "--via", "a:b:c"), "is not HOST or HOST:PORT")
    assert "1 member" in call("fleet", "list")[1]
    with closed_port() as port:
        result = call("fleet", "revoke", "lot-1", "--via", f"127.0.0.1:{port}")
    assert (result[0], "`flockmq fleet publish --via HOST` publishes all changes" in result[2]) == (
        2,
        True,
    )


def test_wrong_clock_of_the_authority_s_machine_is_named(here, call, monkeypatch):
    call("fleet", "issue", "lot-1")
    now_ms = authority.wall_ms()
    with monkeypatch.context() as patch:
        patch.setattr(authority, "wall_ms", lambda: now_ms - 9 * 365 * DAY_MS)
        for command in (("list",), ("renew",), ("revoke", "lot-1"), ("publish", "--via", "a")):
            assert_one_line(
                call("fleet", *command), "run `flockmq fleet confirm-clock --directory ca` if"
            )
    assert "device lot-1: 3650 days left" in call("fleet", "list")[1]


def test_date_of_a_clock_that_is_not_synchronised_is_shown(here, call, monkeypatch):
    moment = WallClockReading(1_800_000_000_000, synchronised=False)
    monkeypatch.setattr(authority, "system_moment", lambda: moment)
    warning = "the date 2027-01-15 08:00 UTC comes from an unsynchronised clock"
    for command in (("issue", "lot-1"), ("rotate-key",), ("revoke", "lot-1")):
        assert warning in call("fleet", *command)[1]
    assert "unsynchronised" not in call("fleet", "list")[1] + call("fleet", "renew")[1]
    moment = moment._replace(synchronised=True)
    assert "unsynchronised" not in call("fleet", "issue", "lot-2")[1]


def test_confirmed_clock_is_accepted(here, call, monkeypatch):
    now_ms = authority.wall_ms()
    monkeypatch.setattr(authority, "wall_ms", lambda: now_ms + 365 * DAY_MS)
    assert "is accepted from now on" in call("fleet", "confirm-clock")[1]
    assert call("fleet", "issue", "lot-1")[0] == 0


def test_authority_of_another_user_is_a_one_line_error(here, call, monkeypatch):
    def refuse(path):
        raise PermissionError(13, "Permission denied", str(path))

    monkeypatch.setattr("pathlib.Path.exists", refuse)
    for command in (("issue", "lot-1"), ("list",)):
        assert_one_line(call("fleet", *command), "ca/ca.key cannot be accessed: Permission denied")


def test_private_keys_are_not_printed_and_not_readable_by_others(here, call):
    shown = call("fleet", "issue", "lot-1")[1] + call("fleet", "list")[1]
    keys = [here / "ca" / "ca.key", here / "identity-lot-1" / "own.key"]
    for key in keys:
        assert stat.S_IMODE(key.stat().st_mode) == 0o600
        assert key.read_text().splitlines()[1] not in shown
    assert {p for p in here.rglob("*") if p.is_file() and b"PRIVATE" in p.read_bytes()} == set(keys)


@pytest.mark.long
def test_revoke_that_reached_no_device_can_be_repeated_with_another_address(here, call):
    for name in ("lot-1", "lot-2"):
        call("fleet", "issue", name)
    with device(member_toml(here, "lot-1")) as (_, plain, secured), closed_port() as nowhere:
        assert call("fleet", "revoke", "lot-2", "--via", f"127.0.0.1:{nowhere}")[0] == 2
        status, output, _ = call("fleet", "revoke", "lot-2", "--via", f"127.0.0.1:{secured}")
        assert (status, output.splitlines()[0]) == (0, "lot-2 is already revoked")
        assert "published" in output
        poll_until(lambda: report(plain), lambda r: r["identity"]["revoked"] == 1)

"""An authority whose folder was restored from an older copy goes on, and loses no revocation."""

import json
import shutil

import pytest

from flockmq_broker.security.authority.certificate_authority import Authority
from flockmq_broker.security.identity import certificates
from flockmq_broker.security.identity.limits import DAY_MS
from flockmq_broker.security.signing.strength import TagStrength
from tests.broker.security.identity.fleet import T_MS, FleetIdentities
from tests.support.program import device, member_toml, output_of, poll_until, report


def published(fleet):
    with Authority.at(fleet.authority, T_MS) as authority:
        return [authority.revocation_list(T_MS), authority.fleet_key_notice(T_MS)]


def catch_up(fleet, found):
    """Return whether the record was older."""
    with Authority.at(fleet.authority, T_MS) as authority:
        is_older = authority.is_older(found)
        authority.catch_up(found, T_MS)
        return is_older


@pytest.mark.slow
def test_what_it_signs_counts_again(tmp_path):
    fleet = FleetIdentities(tmp_path)
    for name in ("a", "b", "c"):
        fleet.join(name)
    copy = shutil.copytree(fleet.authority, tmp_path / "copy")
    fleet.join("later")
    for name in ("b", "later"):
        fleet.revoke(name)
    last = published(fleet)
    trust, seals = fleet.trust("a"), fleet.trust("a").seals(TagStrength.MAC)
    assert trust.adopt_revocations(last[0])
    assert seals.adopt_key(last[1])
    assert not catch_up(fleet, last)

    shutil.rmtree(fleet.authority)
    shutil.copytree(copy, fleet.authority)
    fleet.revoke("c")
    assert trust.adopt_revocations(published(fleet)[0])
    assert trust.statistics().revoked == 3, "those of both lists"
    assert catch_up(fleet, [b"something else", *last])
    assert not catch_up(fleet, last)
    revoked, notice = published(fleet)
    assert trust.adopt_revocations(revoked)
    assert trust.statistics().revoked == 3
    key = seals.statistics().fleet_key
    assert seals.adopt_key(notice)
    assert seals.statistics().fleet_key > key


@pytest.mark.parametrize("is_of_0_3_0", [False, True])
def test_older_copy_renews_a_revoked_member_in_vain_and_keeps_its_successor(
    tmp_path, monkeypatch, is_of_0_3_0
):
    fleet = FleetIdentities(tmp_path)
    with monkeypatch.context() as patch:
        if is_of_0_3_0:  # its serial numbers say nothing about the key
            patch.setattr(certificates, "_serial_of", lambda _: 2**150 + 7)
        fleet.join("a").rename(tmp_path / "stolen")
    copy = shutil.copytree(fleet.authority, tmp_path / "copy")
    fleet.revoke("a")
    successor = (fleet.join("a", at_ms=T_MS + 1_000) / "own.pem").read_bytes()
    last = [*published(fleet), successor]

    shutil.rmtree(fleet.authority)
    shutil.copytree(copy, fleet.authority)
    renewed = fleet.renew("a", T_MS + 9_000)
    for _ in range(2):
        catch_up(fleet, last)
    trust = fleet.trust("a")
    trust.adopt_revocations(published(fleet)[0])
    assert trust.standing(trust.verify_member(renewed)) == "revoked"
    assert trust.standing(trust.certificate) == "good"
    with Authority.at(fleet.authority, T_MS) as authority:
        assert [each.pem.encode() for each in authority.members(T_MS)] == [successor]


def test_successor_from_the_second_of_the_revocation_is_not_revoked_by_an_older_copy(tmp_path):
    fleet = FleetIdentities(tmp_path)
    fleet.join("a").rename(tmp_path / "stolen")
    fleet.revoke("a")
    copy = shutil.copytree(fleet.authority, tmp_path / "copy")
    successor = (fleet.join("a", at_ms=T_MS + 100) / "own.pem").read_bytes()
    shutil.rmtree(fleet.authority)
    shutil.copytree(copy, fleet.authority)
    catch_up(fleet, [successor])
    with Authority.at(fleet.authority, T_MS) as authority:
        assert [each.pem.encode() for each in authority.members(T_MS)] == [successor]


@pytest.mark.long
def test_device_is_revoked_with_an_older_copy(tmp_path):
    output_of("fleet", "init", "town", cwd=tmp_path)
    for name in ("lot-1", "lot-2", "lot-3"):
        output_of("fleet", "issue", name, cwd=tmp_path)
    shutil.copytree(tmp_path / "ca", tmp_path / "copy")
    with device(member_toml(tmp_path, "lot-1")) as (_, plain, secured):
        via = ("--via", f"127.0.0.1:{secured}")
        output_of("fleet", "revoke", "lot-2", *via, cwd=tmp_path)
        poll_until(lambda: report(plain), lambda r: r["identity"]["revoked"] == 1)
        output_of("fleet", "issue", "lot-4", cwd=tmp_path)
        output_of("fleet", "renew", "lot-3", *via, cwd=tmp_path)
        revoke = ("fleet", "revoke", "lot-3", "--directory", "copy", *via)
        assert "copy was missing revocations or keys" in output_of(*revoke, cwd=tmp_path)
        poll_until(lambda: report(plain), lambda r: r["identity"]["revoked"] == 3)
    members = output_of("fleet", "list", "--directory", "copy", "--json", cwd=tmp_path)
    assert [member["name"] for member in json.loads(members)["members"]] == ["lot-1", "lot-4"]


@pytest.mark.slow
def test_renewed_certificate_is_revoked_although_nothing_else_shows_that_the_copy_is_older(
    tmp_path,
):
    fleet = FleetIdentities(tmp_path)
    fleet.join("a")
    copy = shutil.copytree(fleet.authority, tmp_path / "copy")
    renewed = fleet.renew("a", T_MS)
    shutil.rmtree(fleet.authority)
    shutil.copytree(copy, fleet.authority)
    trust = fleet.trust("b")
    fleet.revoke("a")
    assert not catch_up(fleet, [renewed])
    assert trust.adopt_revocations(published(fleet)[0])
    assert trust.statistics().revoked == 2


@pytest.mark.slow
def test_copy_that_has_signed_as_much_as_the_original_is_older(tmp_path):
    """Its numbers are those that the devices know."""
    fleet = FleetIdentities(tmp_path)
    for name in ("a", "b", "c"):
        fleet.join(name)
    copy = shutil.copytree(fleet.authority, tmp_path / "copy")
    fleet.revoke("b")
    last = published(fleet)
    trust = fleet.trust("a")
    assert trust.adopt_revocations(last[0])

    shutil.rmtree(fleet.authority)
    shutil.copytree(copy, fleet.authority)
    fleet.join("new")
    fleet.revoke("c")
    assert catch_up(fleet, last)
    assert trust.adopt_revocations(published(fleet)[0])
    assert trust.statistics().revoked == 2


def test_certificate_that_the_copy_renewed_stays_the_newest(tmp_path):
    fleet = FleetIdentities(tmp_path)
    fleet.join("a")
    copy = shutil.copytree(fleet.authority, tmp_path / "copy")
    earlier = fleet.renew("a", T_MS + DAY_MS)
    shutil.rmtree(fleet.authority)
    shutil.copytree(copy, fleet.authority)
    renewed = fleet.renew("a", T_MS + 2 * DAY_MS)
    catch_up(fleet, [earlier])
    with Authority.at(fleet.authority, T_MS) as authority:
        assert [member.pem.encode() for member in authority.members(T_MS)] == [renewed]


def test_full_record_keeps_the_revocations_that_it_takes_over(tmp_path, monkeypatch):
    monkeypatch.setattr(
        "flockmq_broker.security.authority.certificate_authority.CERTIFICATES_MAX", 2
    )
    fleet = FleetIdentities(tmp_path)
    fleet.join("old", days=60, at_ms=T_MS - 100 * DAY_MS)
    copy = shutil.copytree(fleet.authority, tmp_path / "copy")
    fleet.join("stolen")
    fleet.revoke("stolen")
    last = published(fleet)
    shutil.rmtree(fleet.authority)
    shutil.copytree(copy, fleet.authority)
    fleet.join("a")
    catch_up(fleet, last)
    trust = fleet.trust("a")
    assert trust.adopt_revocations(published(fleet)[0])
    assert trust.statistics().revoked == 1

"""A fleet that nobody looks after goes on for five years, and what does expire is announced in time."""

import asyncio
import ssl
import time

import pytest

from flockmq.features.http.metrics.node_metrics import identity_metrics
from flockmq_broker.security.authority.certificate_authority import Authority
from flockmq_broker.security.identity.limits import AUTHORITY_DAYS, DAY_MS
from flockmq_broker.security.identity.member import Role, WallClockReading
from flockmq_broker.server.links.link import Neighbour
from flockmq_broker.services.credentials import CredentialUpdater
from tests.broker.node.fleet import Listener, established
from tests.broker.security.identity.fleet import T_MS, FleetIdentities
from tests.broker.security.identity.nodes import running
from tests.support.waiting import until

LEFT_ALONE_DAYS = 1_800


@pytest.fixture
def fleet(tmp_path):
    return FleetIdentities(tmp_path)


def clock_after(days):
    return lambda: WallClockReading(T_MS + int(days * DAY_MS), synchronised=True)


@pytest.mark.slow
@pytest.mark.parametrize("strength", ["mac", "signed"])
@pytest.mark.event_loop("uvloop")
async def test_fleet_that_was_left_alone_for_five_years_goes_on(fleet, tmp_path, strength):
    """Its devices restart, link, and believe each other, and a person can read."""
    late = clock_after(LEFT_ALONE_DAYS)
    fleet.join("desk", Role.OPERATOR)
    members = []
    for name in ("a", "b"):
        tls = fleet.tls(name, late)
        members.append((name, tmp_path, tls._replace(seals=tls.trust.seals(strength))))

    async with running(*members) as (a, b):
        listener = Listener(b)
        a.dial(Neighbour("b", "127.0.0.1", b.link_port))
        await until(lambda: established(a) and established(b), "a link")
        await a.publish("t", b"still here", qos=1)
        await until(lambda: listener.payloads("t"), "the message")
    trust = members[0][2].trust
    assert trust.standing(fleet.trust("desk").certificate) == "good"
    assert (trust.statistics().graced, trust.expiring()) == (0, ())


@pytest.mark.slow
def test_short_certificate_is_announced_from_a_tenth_of_its_life_before(fleet):
    fleet.join("a", days=60)
    assert fleet.trust("a", clock_after(53)).expiring() == ()
    (notice,) = fleet.trust("a", clock_after(55)).expiring()
    assert notice.startswith(
        "the certificate of device a expires in 5 days: run `flockmq fleet renew a"
    )
    (notice,) = fleet.trust("a", clock_after(63)).expiring()
    assert "expired 3 days ago" in notice


def test_device_without_time_synchronisation_warns_by_its_own_clock(fleet):
    """It would go on itself, but others refuse it."""
    fleet.join("a", days=60)
    (notice,) = fleet.trust(
        "a", lambda: WallClockReading(T_MS + 57 * DAY_MS, synchronised=False)
    ).expiring()
    assert "device a expires in 3 days" in notice


def test_other_members_are_announced_once_they_connect(fleet):
    """Nobody looks at a program that only reads, and it is on another machine."""
    fleet.join("screen", Role.VIEWER, days=60)
    own = fleet.trust("a", clock_after(57))
    own.admit(fields_of(fleet.trust("screen").certificate), "x")
    (notice,) = own.expiring()
    assert notice.startswith(
        "the certificate of viewer screen expires in 3 days: run `flockmq fleet"
    )
    assert "renew screen --out FOLDER" in notice
    with Authority.at(fleet.authority, T_MS) as authority:
        pem = authority.renew("screen", T_MS + 57 * DAY_MS).pem.encode()
    own.admit(fields_of(own.verify_member(pem)), "x")
    assert own.expiring() == ()


@pytest.mark.slow
def test_member_that_stays_connected_is_announced_until_it_is_revoked_or_gone(fleet):
    for name in ("screen", "chip", "guest"):
        fleet.join(name, Role.DEVICE if name == "chip" else Role.VIEWER, days=60)
    now = [1]
    own = fleet.trust("a", lambda: WallClockReading(T_MS + int(now[0] * DAY_MS), synchronised=True))
    connected = [fleet.trust(name).certificate for name in ("screen", "chip", "guest")]
    for certificate in connected:
        own.admit_member(certificate, "x")
    now[0] = 59.5
    assert all(
        own.standing(each).is_accepted for each in connected
    )  # as a device does every minute
    assert ["expires in 12 h" in each and "--out FOLDER" in each for each in own.expiring()] == [
        True
    ] * 3
    own.adopt_revocations(fleet.revoke("screen"))
    now[0] = 61
    (notice,) = own.expiring()
    assert "device chip expired 24 h ago" in notice


def test_neighbour_is_no_longer_announced_once_it_is_renewed(fleet):
    """Its link keeps the certificate with which it was made."""
    pem = (fleet.join("b", days=60) / "own.pem").read_bytes()
    own = fleet.trust("a", clock_after(57))
    signers = own.seals("mac").signers
    own.expiry.signs_until_ms = signers.valid_until_ms
    signers.add(ssl.PEM_cert_to_DER_cert(pem.decode()))
    own.standing(own.verify_member(pem))
    (notice,) = own.expiring()
    assert "renew b --via HOST" in notice
    signers.renew(fleet.renew("b", T_MS + 57 * DAY_MS))
    own.standing(own.verify_member(pem))
    assert own.expiring() == ()


def test_authority_is_announced_until_the_device_has_its_renewed_certificate(fleet):
    """Its key stays the same. Other programs check the date, although flockmq does not."""
    days = AUTHORITY_DAYS * 0.95
    earlier = (fleet.authority / "ca.pem").read_bytes()
    folder = fleet.join("a", at_ms=T_MS + int(days * DAY_MS))
    renewed = (folder / "ca.pem").read_bytes()
    (folder / "ca.pem").write_bytes(earlier)
    own = fleet.trust("a", clock_after(days))
    (notice,) = own.expiring()
    assert "the fleet's authority expires in 365 days" in notice
    assert own.adopt_authority(renewed)
    assert own.expiring() == ()
    assert fleet.trust("a", clock_after(days)).expiring() == (), "also after a restart"


@pytest.mark.event_loop("uvloop")
async def test_log_names_what_expires_at_once_and_then_once_a_day(
    fleet, tmp_path, monkeypatch, caplog
):
    monkeypatch.setattr("flockmq_broker.services.credentials.CHECK_S", 0.01)
    fleet.join("a", days=60)
    now = [53.99]
    tls = fleet.tls("a", lambda: WallClockReading(T_MS + int(now[0] * DAY_MS), synchronised=True))

    def said():
        return caplog.text.count("a: the certificate of device a expires")

    async with running(("a", tmp_path, tls)) as (node,):
        keeping = asyncio.ensure_future(CredentialUpdater(node, tls.trust, "home").run())
        await asyncio.sleep(0)  # it has looked once on this day
        assert not said()
        now[0] = 54.01
        await until(lambda: said() == 1, "a warning")
        now[0] += 1
        await until(lambda: said() == 2, "one of the next day")
        keeping.cancel()
    metrics = {family.name: family.samples for family in identity_metrics(tls.trust)}
    assert [sample.value for sample in metrics["flockmq_expiring_certificates"]] == [1]


def fields_of(certificate):
    """A certificate, as TLS returns it."""
    dates = (certificate.not_before_ms, certificate.not_after_ms)
    begin, end = (time.strftime("%b %d %H:%M:%S %Y GMT", time.gmtime(ms // 1000)) for ms in dates)
    fleet, name, role = certificate.identity
    return {
        "subject": ((("organizationalUnitName", role),),),
        "subjectAltName": (("URI", f"spiffe://{fleet}/device/{name}"),),
        "serialNumber": f"{certificate.serial:x}",
        "notBefore": begin,
        "notAfter": end,
    }

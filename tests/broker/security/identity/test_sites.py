"""Devices of several sites under one authority."""

import time

import pytest
from cryptography import x509

import flockmq
from flockmq_broker.base.errors import AuthorityUnusable, NotAdmitted
from flockmq_broker.mesh.wire.tags import UntrustedCertificateError
from flockmq_broker.security.authority import certificate_authority as authority_module
from flockmq_broker.security.authority.certificate_authority import Authority
from flockmq_broker.security.identity.limits import DAY_MS
from flockmq_broker.security.identity.member import InvalidCertificateError, Role, WallClockReading
from flockmq_broker.security.signing.signers import Signers
from flockmq_broker.security.trust import Trust
from flockmq_broker.services.credentials import CredentialUpdater, pem_payload
from flockmq_broker.topics.topic_names import certificate_topic, revocation_topic
from tests.broker.security.identity.fleet import T_MS, FleetIdentities
from tests.support.waiting import until


class Sites(FleetIdentities):
    """A fleet whose identity folders are in `directory/SITE-NAME`."""

    def create_identity_folder(self, name, site="", role=Role.DEVICE):
        folder = self.directory / f"{site}-{name}"
        with Authority.at(self.authority, T_MS) as authority:
            authority.create_identity_folder(folder, name, role, T_MS, site=site)
        return folder

    def open(self):
        return Authority.at(self.authority, T_MS)


@pytest.fixture
def fleet(tmp_path):
    return Sites(tmp_path)


def test_site_cannot_have_the_name_of_a_device_without_a_site(fleet):
    """The broker where sites meet would take the certificate of that device for one of the site."""
    fleet.create_identity_folder("north")
    with pytest.raises(AuthorityUnusable, match="the device north has no site"):
        fleet.create_identity_folder("till-1", "north")
    with fleet.open() as authority:
        authority.renew("north", T_MS, "south")
    fleet.create_identity_folder("till-2")
    with pytest.raises(AuthorityUnusable, match="fleet revoke south/north"):
        fleet.create_identity_folder("till-1", "north")  # it still has the certificate from before
    with fleet.open() as authority, pytest.raises(AuthorityUnusable, match="the device north"):
        authority.renew("till-2", T_MS, "north")
    with fleet.open() as authority:
        authority.revoke("north", T_MS)
    fleet.create_identity_folder("till-1", "north")


def trust(folder):
    return Trust(folder, lambda: WallClockReading(T_MS, synchronised=True))


def fields_of(folder):
    """The certificate in a folder, as TLS returns it."""
    certificate = trust(folder).certificate
    subject = [("organizationalUnitName", certificate.identity.role)]
    if certificate.site:
        subject.append(("localityName", certificate.site))
    return {
        "subject": tuple((pair,) for pair in subject),
        "subjectAltName": (("URI", f"spiffe://town/device/{certificate.identity.name}"),),
        "serialNumber": f"{certificate.serial:x}",
        "notBefore": "Jan  1 00:00:00 2030 GMT",
        "notAfter": "Apr  1 00:00:00 2030 GMT",
    }


@pytest.mark.slow
def test_device_of_another_site_is_not_admitted(fleet):
    north, south = (
        fleet.create_identity_folder("till-1", "north"),
        fleet.create_identity_folder("till-2", "south"),
    )
    with pytest.raises(NotAdmitted, match="belongs to site south"):
        trust(north).admit_neighbour(fields_of(south), "till-2", "x")
    with pytest.raises(NotAdmitted, match="belongs to site south"):
        trust(north).admit(fields_of(south), "x")


@pytest.mark.slow
def test_people_and_devices_without_a_site_are_admitted_everywhere(fleet):
    old = fleet.create_identity_folder("till-9")
    north, desk = (
        fleet.create_identity_folder("till-1", "north"),
        fleet.create_identity_folder("desk", role=Role.OPERATOR),
    )
    assert trust(north).admit(fields_of(desk), "x").identity.name == "desk"
    assert trust(north).admit_neighbour(fields_of(old), "till-9", "x")
    assert trust(old).admit_neighbour(fields_of(north), "till-1", "x")


def test_signatures_of_another_site_do_not_count(fleet):
    north, south = (
        fleet.create_identity_folder("till-1", "north"),
        fleet.create_identity_folder("till-2", "south"),
    )
    signers = Signers(north, "town")
    with pytest.raises(UntrustedCertificateError, match="site south"):
        signers.add(Signers(south, "town").get(Signers(south, "town").own_number).der)


def test_names_count_for_each_site(fleet):
    fleet.create_identity_folder("till-1", "north")
    fleet.create_identity_folder("till-1", "south")
    with fleet.open() as authority:
        with pytest.raises(AuthorityUnusable, match="north/till-1 already has a certificate"):
            authority.check_free("till-1", T_MS, "north")
        with pytest.raises(AuthorityUnusable, match="already has a certificate"):
            authority.check_free("till-1", T_MS)
        with pytest.raises(AuthorityUnusable, match="one of north/till-1, south/till-1"):
            authority.revoke("till-1", T_MS)
        assert authority.revoke("south/till-1", T_MS) == 1
        assert [member.full_name for member in authority.members(T_MS)] == ["north/till-1"]


def test_limit_counts_for_each_site(fleet, monkeypatch):
    monkeypatch.setattr(authority_module, "MEMBERS_MAX", 1)
    fleet.create_identity_folder("till-1", "north")
    fleet.create_identity_folder("till-1", "south")
    with pytest.raises(AuthorityUnusable, match="site has 1 members"):
        fleet.create_identity_folder("till-2", "south")
    monkeypatch.setattr(authority_module, "MEMBERS_MAX", 2)
    fleet.create_identity_folder(
        "desk", role=Role.OPERATOR
    )  # that the sites have two members together does not matter
    with pytest.raises(AuthorityUnusable, match="2 members"):
        fleet.create_identity_folder("till-9")  # it could join both


def test_existing_device_is_renewed_once_to_name_its_site(fleet):
    folder = fleet.create_identity_folder("till-1")
    with fleet.open() as authority:
        renewed = authority.renew("till-1", T_MS + DAY_MS, "north")
        assert [member.full_name for member in authority.members(T_MS)] == ["north/till-1"]
    own = trust(folder)
    assert own.adopt_certificate(renewed.pem.encode())
    assert own.certificate.site == "north"
    with fleet.open() as authority:
        assert authority.renew("till-1", T_MS + 2 * DAY_MS).site == "north"


@pytest.mark.slow
def test_sites_share_keys_until_all_devices_name_theirs(fleet):
    """Then a device of one site cannot make tags for another."""
    north, old = (
        fleet.create_identity_folder("till-1", "north"),
        fleet.create_identity_folder("till-2"),
    )

    def code(folder, site):
        with fleet.open() as authority:
            notice = authority.fleet_key_notice(T_MS, site)
        trusted = trust(folder).seals("mac")
        trusted.adopt_key(notice)
        return trusted._fleet_keys[trusted._fleet_key_number].mac.code(b"text")

    assert code(north, "north") == code(old, "north")
    with fleet.open() as authority:
        authority.renew("till-2", T_MS, "south")
        authority.rotate_key(T_MS)
    assert code(north, "north") != code(old, "south")
    with pytest.raises(AuthorityUnusable, match="add --site"):
        fleet.create_identity_folder("till-3")


def test_keys_of_other_sites_are_left_out_but_all_know_who_is_revoked(fleet):
    for name, site in (("till-1", "north"), ("till-2", "south"), ("till-3", "south")):
        fleet.create_identity_folder(name, site)
    own = trust(fleet.directory / "north-till-1")
    with fleet.open() as authority:
        authority.revoke("till-2", T_MS)
        own.adopt_revocations(authority.revocation_list(T_MS, "north"))
        notice = authority.fleet_key_notice(T_MS, "south")
    assert own.statistics().revoked == 1
    with pytest.raises(InvalidCertificateError):
        own.seals("mac").adopt_key(notice)


def test_only_devices_belong_to_a_site(fleet):
    with pytest.raises(AuthorityUnusable, match="leave out --site"):
        fleet.create_identity_folder("desk", "north", Role.OPERATOR)


def test_many_members_cost_one_look_at_the_record(fleet, monkeypatch):
    """300 sites of 36 devices would otherwise take minutes to renew, and to publish."""
    sites = ["north", "south", "west"]
    for site in sites:
        fleet.create_identity_folder("till-1", site)
    looks, members = [], Authority.members
    monkeypatch.setattr(
        Authority, "members", lambda self, now_ms: looks.append(1) or members(self, now_ms)
    )
    with fleet.open() as authority:
        renewed = authority.renew_all([f"{site}/till-1" for site in sites], T_MS)
        assert [each.site for each in renewed] == sites
        assert len(looks) == 1
        assert len(set(authority.fleet_key_notices(T_MS, sites))) == 3
    assert len(looks) == 2


async def test_messages_for_another_site_change_nothing(fleet, monkeypatch):
    """In a large fleet, lists for the south lack devices of the north, and may have a higher number than its own."""
    monkeypatch.setattr(authority_module, "LISTED_MAX", 1)
    for name, site in (("till-1", "north"), ("till-2", "north"), ("till-1", "south")):
        fleet.create_identity_folder(name, site)
    own = trust(fleet.directory / "north-till-1")
    node = MeshOfOne("till-1")
    credentials = CredentialUpdater(node, own, "north")
    with fleet.open() as authority:
        authority.revoke("north/till-2", T_MS)
        lists = [authority.revocation_list(T_MS, "north")]
        renewed = authority.renew("south/till-1", T_MS + DAY_MS)
        authority.revoke("south/till-1", T_MS)
        lists += [authority.revocation_list(T_MS, "south"), authority.revocation_list(T_MS)]
    topic = revocation_topic(site="north", fleet="town")
    taken = [credentials.take_from_backbone(topic, pem_payload(each)) for each in lists[:2]]
    await credentials._writes.finish()
    assert (taken, own.statistics().revoked) == ([True, False], 1)
    assert own.adopt_revocations(lists[2])  # that of all sites
    topic = certificate_topic(site="north", device="till-1")
    for device in (
        "till-1",
        "till-3",
    ):  # the second one gets certificates for its site from this gateway
        node.device = device
        credentials = CredentialUpdater(node, own, "north")
        assert not credentials.take_from_backbone(topic, pem_payload(renewed.pem.encode()))
        assert topic not in node.retained


class MeshOfOne:
    """What `CredentialUpdater` needs of a node."""

    def __init__(self, device):
        self.device = device
        self.retained = {}
        self.retained_value = self.retained.get
        self.publish_nowait = self.retained.__setitem__
        self.clock = int

    def subscribe(self, receiver, **_):
        """Receive nothing."""

    def recheck_certificates(self):
        """Close no connection."""


def test_unsigned_versions_of_the_backbone_are_known_at_once(fleet):
    own = trust(fleet.create_identity_folder("till-1", "north"))
    credentials = CredentialUpdater(MeshOfOne("till-1"), own, "north", own.seals("mac"))
    assert not credentials.is_signed("flock/v1/north/model/vibration", b'{"manifest": ""}')


@pytest.mark.parametrize("site", ["operator", "viewer", "device", "all", "Shop 1"])
def test_site_cannot_have_the_name_of_a_role(fleet, site):
    """The broker where sites meet would take its devices for operators."""
    fleet.create_identity_folder("till-1")
    with fleet.open() as authority:
        with pytest.raises(AuthorityUnusable, match="not a valid name for a site"):
            authority.check_free("till-2", T_MS, site)
        with pytest.raises(AuthorityUnusable, match="not a valid name for a site"):
            authority.renew("till-1", T_MS, site)


def test_device_called_operator_is_none_for_the_broker(fleet):
    pem = (fleet.create_identity_folder("operator") / "own.pem").read_bytes()
    subject = x509.load_pem_x509_certificate(pem).subject.rfc4514_string()
    assert "CN=device" in subject


def test_device_without_a_site_is_no_user_of_a_site_of_its_name(fleet):
    """The broker where sites meet takes the common name as the user."""

    def user(folder):
        certificate = x509.load_pem_x509_certificate((folder / "own.pem").read_bytes())
        return certificate.subject.get_attributes_for_oid(x509.NameOID.COMMON_NAME)[0].value

    assert user(fleet.create_identity_folder("till-1")) == "till-1"
    assert user(fleet.create_identity_folder("till-2", "north")) == "north"
    assert user(fleet.create_identity_folder("south")) == "device"


@pytest.mark.slow
async def test_program_uses_the_site_that_its_certificate_names(tmp_path):
    """So its certificate is renewed like those of the site's devices."""
    now_ms, folder = time.time_ns() // 1_000_000, tmp_path / "kitchen"
    Authority.create(tmp_path / "ca", "town", now_ms)
    with Authority.at(tmp_path / "ca", now_ms) as authority:
        authority.create_identity_folder(
            folder, "kitchen", Role.DEVICE, now_ms, days=9, site="plant"
        )
        renewed = authority.renew("plant/kitchen", now_ms, days=20).pem.encode()

    where = {"port": 0, "tls_host": "127.0.0.1", "tls_port": 0}
    async with flockmq.Node("kitchen", identity=folder, **where) as node:
        topic = certificate_topic(site="plant", device="kitchen")
        await node.publish(topic, pem_payload(renewed))
        await until(lambda: renewed in (folder / "own.pem").read_bytes(), "the new certificate")

"""The name and role in a certificate, and when the certificate is valid."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from flockmq_broker.security.identity.limits import DAY_MS, GRACE_DAYS
from flockmq_broker.security.identity.member import (
    Certificate,
    CertificateStatus,
    Identity,
    InvalidCertificateError,
    Role,
    WallClockReading,
    certificate_status,
    certificate_time,
    read_certificate,
)

FROM_MS, TO_MS = 100 * DAY_MS, 160 * DAY_MS
LAST_MS = TO_MS + GRACE_DAYS * DAY_MS
MINUTE_MS = 60_000


def certificate(role=Role.DEVICE):
    return Certificate(Identity("town", "lot-1", role), 7, FROM_MS, TO_MS)


def standing(now_ms, *, role=Role.DEVICE, synchronised=True, revoked=()):
    return certificate_status(
        certificate(role), frozenset(revoked), WallClockReading(now_ms, synchronised)
    )


@pytest.mark.parametrize(
    ("now_ms", "expected"),
    [
        (FROM_MS - 6 * MINUTE_MS, CertificateStatus.EARLY),
        (FROM_MS - 4 * MINUTE_MS, CertificateStatus.GOOD),
        (FROM_MS, CertificateStatus.GOOD),
        (TO_MS, CertificateStatus.GOOD),
        (TO_MS + 1, CertificateStatus.GRACE),
        (LAST_MS, CertificateStatus.GRACE),
        (LAST_MS + 1, CertificateStatus.EXPIRED),
    ],
)
def test_device_certificate_is_valid_until_its_grace_period_ends(now_ms, expected):
    assert standing(now_ms) is expected
    assert expected.is_accepted == (expected in {CertificateStatus.GOOD, CertificateStatus.GRACE})


def test_unsynchronised_clock_ignores_only_not_before():
    assert standing(0, synchronised=False) is CertificateStatus.GOOD
    assert standing(LAST_MS + 1, synchronised=False) is CertificateStatus.EXPIRED
    assert standing(0, synchronised=False, revoked=[7]) is CertificateStatus.REVOKED


@pytest.mark.parametrize("role", [Role.OPERATOR, Role.VIEWER])
def test_operators_and_viewers_have_no_grace_period(role):
    assert standing(TO_MS, role=role) is CertificateStatus.GOOD
    assert standing(TO_MS + 1, role=role) is CertificateStatus.EXPIRED


@pytest.mark.parametrize("now_ms", [0, FROM_MS, TO_MS + 1, LAST_MS + 1])
def test_revoked_certificate_is_never_valid(now_ms):
    assert standing(now_ms, revoked=[6, 7]) is CertificateStatus.REVOKED
    assert standing(FROM_MS, revoked=[6, 8]) is CertificateStatus.GOOD


# Wrong clocks.

YEARS_50_MS = 50 * 365 * DAY_MS
wrong_by = st.integers(-YEARS_50_MS, YEARS_50_MS)
roles = st.sampled_from(Role)
any_time = st.integers(FROM_MS - 10 * DAY_MS, LAST_MS + 10 * DAY_MS)


@given(any_time, st.integers(0, 30 * DAY_MS), wrong_by, st.booleans(), roles)
def test_wrong_clock_of_a_neighbour_changes_no_decision_of_a_device_with_the_right_time(
    now_ms, signed_ago_ms, wrong_ms, synchronised, role
):
    own = WallClockReading(now_ms, synchronised)
    known = certificate_time(own, now_ms - signed_ago_ms, now_ms + wrong_ms)
    assert certificate_status(certificate(role), (), known) is certificate_status(
        certificate(role), (), own
    )
    assert certificate_status(certificate(role), {7}, known) is CertificateStatus.REVOKED


@given(any_time, wrong_by, wrong_by, st.booleans(), roles)
def test_certificate_that_expired_before_a_date_of_the_authority_is_refused_whatever_clocks_show(
    signed_ms, own_wrong_ms, wrong_ms, synchronised, role
):
    own = WallClockReading(signed_ms + own_wrong_ms, synchronised)
    known = certificate_time(own, signed_ms, signed_ms + wrong_ms)
    if (
        certificate_status(certificate(role), (), WallClockReading(signed_ms, synchronised=False))
        is CertificateStatus.EXPIRED
    ):
        assert certificate_status(certificate(role), (), known) is CertificateStatus.EXPIRED
    elif role is Role.DEVICE and signed_ms <= TO_MS and not known.synchronised:
        assert certificate_status(certificate(role), (), known).is_accepted, (
            "without NTP no clock locks it out"
        )


def fields(uri="spiffe://town/device/lot-1", role="device", **changes):
    return {
        "subject": ((("organizationName", "town"),), (("organizationalUnitName", role),)),
        "subjectAltName": (("URI", uri), ("DNS", "lot-1")),
        "serialNumber": "1F",
        "notBefore": "Jan  1 00:00:00 2030 GMT",
        "notAfter": "Mar  2 00:00:00 2030 GMT",
    } | changes


def test_certificate_contains_name_role_serial_number_and_dates():
    found = read_certificate(fields())
    assert found.identity == Identity("town", "lot-1", Role.DEVICE)
    assert found.serial == 0x1F
    assert found.not_after_ms - found.not_before_ms == 60 * DAY_MS


def test_broker_where_sites_meet_is_named_as_what_it_is():
    """Only its certificate is signed by the authority and has no URI."""
    with pytest.raises(InvalidCertificateError, match="the backbone broker"):
        read_certificate(fields(subjectAltName=(("DNS", "broker.example"),)))


@pytest.mark.parametrize(
    "given",
    [
        None,
        {},
        fields(subjectAltName=()),
        fields(subjectAltName=(("DNS", "lot-1"),)),
        fields(subjectAltName=(("URI", "spiffe://town/device/a"), ("URI", "spiffe://town/device/b"))),
        fields("https://town/device/lot-1"),
        fields("spiffe://town/device/"),
        fields("spiffe://town/device/Lot"),
        fields("spiffe://town/device/a/b"),
        fields("spiffe:///device/lot-1"),
        fields("spiffe://town"),
        fields("spiffe://town/robot/lot-1"),
        fields(role="king"),
        fields(subject=()),
        fields(subject=((("organizationalUnitName", "device"),), (("organizationalUnitName", "operator"),))),
        fields(serialNumber="none"),
        fields(notAfter="never"),
    ],
    ids=lambda given: "",
)  # fmt: skip
def test_invalid_certificate_fields_are_refused(given):
    with pytest.raises(InvalidCertificateError):
        read_certificate(given)

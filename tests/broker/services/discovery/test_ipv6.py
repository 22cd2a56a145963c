"""Which devices need IPv6 to reach the others."""

import pytest

from flockmq_broker.services.discovery import ipv6

LOOPBACK = ["127.0.0.1", "::1"]


@pytest.mark.parametrize(
    ("own", "neighbours", "is_needed"),
    [
        (["2001:db8::5", "fe80::1"], [], True),
        (["fd00::5"], ["kitchen.example"], True),
        (["2001:db8::5", "172.17.0.1"], ["2001:db8::6"], True),
        (["fe80::1"], ["fe80::2%eth0"], True),
        (["2001:db8::5", "192.0.2.5"], ["192.0.2.6", "kitchen.example", "::1"], False),
        (["fe80::1"], [], False),
        ([], [], False),
    ],
)
def test_ipv6_is_needed_without_ipv4_or_for_a_neighbour(monkeypatch, own, neighbours, is_needed):
    monkeypatch.setattr(
        ipv6, "interfaces_by_address", lambda: dict.fromkeys(LOOPBACK + own, "eth0")
    )
    assert ipv6.needs_ipv6(neighbours) is is_needed

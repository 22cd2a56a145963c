"""Addresses as people write them."""

import pytest

from flockmq_agent.core.config.addresses import Address, AddressError, is_loopback, parse_address


@pytest.mark.parametrize(
    ("text", "host", "port"),
    [
        ("192.0.2.7", "192.0.2.7", 8883),
        ("192.0.2.7:1883", "192.0.2.7", 1883),
        (" 192.0.2.7 ", "192.0.2.7", 8883),
        ("mqtt://192.0.2.7", "192.0.2.7", 8883),
        ("MQTTS://Lot-2.Local:8884/", "lot-2.local", 8884),
        ("https://192.0.2.7/", "192.0.2.7", 8883),
        ("localhost.", "localhost", 8883),
        ("my_service_1:1884", "my_service_1", 1884),
        ("bücher.example", "bücher.example", 8883),
        ("127.1", "127.0.0.1", 8883),
        ("0", "0.0.0.0", 8883),
        ("192.168.001.010:1883", "192.168.1.10", 1883),
        ("10.000.0.08", "10.0.0.8", 8883),
        ("2001:DB8::7", "2001:db8::7", 8883),
        ("::1", "::1", 8883),
        ("[2001:db8::7]", "2001:db8::7", 8883),
        ("[2001:db8::7]:1883", "2001:db8::7", 1883),
        ("mqtt://[fe80::1%25eth0]:1883", "fe80::1%eth0", 1883),
        ("fe80::1%eth0", "fe80::1%eth0", 8883),
        ("::1:1883", "::1", 1883),
        ("2001:db8::1:2", "2001:db8::1:2", 8883),
        ("2001:db8:1:2:3:4:5:1883", "2001:db8:1:2:3:4:5:1883", 8883),
    ],
)
def test_address_is_read_in_usual_spellings(text, host, port):
    assert parse_address(text, 8883) == (host, port)


def test_ipv6_host_without_brackets_has_no_port_if_none_is_expected():
    assert parse_address("fd00::1:1883", port_behind_ipv6=False) == ("fd00::1:1883", 0)


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("", "has no host"),
        (":1883", "has no host"),
        ("127..0.0.1", "not an IPv4 address"),
        ("192.168.10", "four numbers"),
        ("3232235786", "four numbers"),
        ("192.0.2.300", "not an IPv4 address"),
        ("lot 2", "contains ' '"),
        ("lot\0", "contains"),
        ("*", "contains"),
        ("x" * 64, "1 to 63"),
        ("lot-2:0", "no port from 1"),
        ("lot-2:", "no port from 1"),
        ("lot-2:65536", "no port from 1"),
        ("lot-2:" + "9" * 5000, "no port from 1"),
        ("lot-2:1883:1883", "contains|no port"),
        ("[::1", "contains"),
        ("ws://lot-2", "begins with ws://"),
        ("192.0.2.7/24", "has a path"),
    ],
)
def test_invalid_address_is_explained(text, reason):
    with pytest.raises(AddressError, match=reason) as told:
        parse_address(text)
    assert "\n" not in str(told.value)


def test_password_in_an_address_is_not_shown():
    with pytest.raises(AddressError, match="password") as told:
        parse_address("mqtt://anna:hunter2@lot-2")
    assert "hunter2" not in str(told.value)


def test_scheme_for_tls_is_honoured_or_refused():
    assert parse_address("mqtts://lot-2", tls=True).host == "lot-2"
    with pytest.raises(AddressError, match="asks for TLS"):
        parse_address("mqtts://lot-2", tls=False)


def test_written_address_can_be_read_again():
    for address in (Address("::1", 1883), Address("lot-2", 7), Address("::1"), Address("a")):
        assert parse_address(str(address)) == address


@pytest.mark.parametrize(
    ("host", "near"),
    [
        *((host, True) for host in ("localhost", "127.0.0.9", "::1", "::ffff:127.0.0.1")),
        *((host, False) for host in ("0.0.0.0", "::", "lot-2", "")),
    ],
)
def test_loopback(host, near):
    assert is_loopback(host) is near

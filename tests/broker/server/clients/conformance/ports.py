"""Runs each conformance test at flockmq's own port and at amqtt's."""

import pytest

ALL = ()
TOLERATED = {
    "protocol_violation_closes_only_its_connection": (
        "CONNACK", "SUBACK", "UNSUBACK", "PINGRESP", "PINGREQ with a body", "PUBACK with more", "PUBACK of packet id 0",
    ),
    "malformed_connect_closes_without_connack": (
        "will QoS without will", "will RETAIN without will", "a will whose topic is empty", "a will on a wildcard",
        "a will that is not announced", "a user name that is not there", "a user name that is not announced",
        "a password that is not there", "a password that is not announced", "a password without a user name",
        "no client id", "a field that is longer than the packet",
    ),
    "reserved_flags_close": ("PUBACK", "PUBREC", "PUBREL", "PUBCOMP", "SUBSCRIBE", "UNSUBSCRIBE", "PINGREQ"),
    "reserved_flags_of_connect_close": ALL,
    "packet_id_zero_closes": ALL,
    "invalid_utf8_closes": ALL,
    "nul_closes": ALL,
    "client_id_with_a_control_character_is_refused_and_such_a_will_is_ignored": ALL,
    "malformed_packet_closes": (
        "SUBSCRIBE without a filter", "SUBSCRIBE without a QoS", "SUBSCRIBE with QoS 3",
        "SUBSCRIBE with a reserved bit", "SUBSCRIBE with the highest bit", "SUBSCRIBE whose second filter is cut off",
        "UNSUBSCRIBE without a filter", "UNSUBSCRIBE whose filter is cut off",
    ),
    "invalid_filter_closes": ALL,
    "text_frame_closes": ALL,
}  # fmt: skip
"""The tests of MQTT 3.1.1, or some of their cases, whose mistakes amqtt's port tolerates. Its exact answers to them are
asserted by `tests/agent/fleet/network/embedded_amqtt/test_departures.py`."""
QUICK = ("test_session", "test_will")
"""The modules that `make test` runs at amqtt's port, too."""


def add_ports(metafunc):
    module = metafunc.module.__name__.rpartition(".")[2]
    amqtt = pytest.param("amqtt", marks=() if module in QUICK else pytest.mark.slow)
    metafunc.parametrize("port", ["own", amqtt], indirect=True)


def use_port(request, monkeypatch, tolerated):
    if request.param == "amqtt":
        cases = tolerated.get(request.function.__name__.removeprefix("test_"))
        if cases is not None and (cases is ALL or request.node.callspec.params["name"] in cases):
            pytest.skip("amqtt's port tolerates this; test_departures.py has its answer")
        monkeypatch.setenv("CONFORMANCE_BROKER", "amqtt-port")

"""Which clients and devices may publish on which topics."""

import pytest

from flockmq_broker.security.acl.permissions import client_may_publish, origin_may_publish
from flockmq_broker.security.identity.member import Identity, Role
from flockmq_broker.topics.contract import delivery_policy

OPERATOR = Identity("town", "desk", Role.OPERATOR)
VIEWER = Identity("town", "screen", Role.VIEWER)
SELF = Identity("town", "lot-1", Role.DEVICE)
OTHER = Identity("town", "lot-2", Role.DEVICE)

OWN = "flock/v1/town/obstacle/lot-1/car"
OTHERS = "flock/v1/town/obstacle/lot-2/car"
MODEL = "flock/v1/town/model/occupancy"
CALL = "flock/v1/town/call/lot-2/chunk/lot-1/7"
FORGED_CALL = "flock/v1/town/call/lot-2/chunk/lot-3/7"
LOCAL = "local/lamp"
FREE = "home/lamp"
UNFIT = "flock/v1/town/obstacle/LOT/1"  # matches no row of the table, so any client or device may publish

LOST = b'{"state":"%b","by":"%b","incarnation":%d,"refutation":2}'

MAY = {
    None: {OWN, CALL, LOCAL, FREE, UNFIT},
    SELF: {OWN, CALL, LOCAL, FREE, UNFIT},
    OTHER: {FREE, UNFIT},
    OPERATOR: {MODEL, CALL, LOCAL, FREE, UNFIT},
    VIEWER: set(),
}
ALL = [OWN, OTHERS, MODEL, CALL, FORGED_CALL, LOCAL, FREE, UNFIT]


@pytest.mark.parametrize("client", MAY, ids=lambda who: who.name if who else "program")
def test_topics_that_a_client_may_publish(client):
    allowed = {topic for topic in ALL if client_may_publish(topic, "lot-1", client, secured=True)}
    assert allowed == MAY[client]


def test_programs_may_publish_models_only_without_identities():
    assert client_may_publish(MODEL, "lot-1", None, secured=False)
    assert not client_may_publish(OTHERS, "lot-1", None, secured=False)


@pytest.mark.parametrize("topic", ["mesh/v1/lot-1/lot-2", "mesh/v1/lot-1"])
def test_no_client_may_publish_on_topics_of_links(topic):
    assert not any(client_may_publish(topic, "lot-1", who, secured=False) for who in MAY)


@pytest.mark.parametrize(
    ("topic", "payload", "allowed"),
    [
        (OWN, b"", True),
        (OTHERS, b"", False),
        (CALL, b"", True),
        (FORGED_CALL, b"", False),
        (MODEL, b"", True),
        (FREE, b"", True),
        ("flock/v1/town/status/lot-1", b'{"state":"up"}', True),
        ("flock/v1/town/status/lot-2", LOST % (b"lost", b"lot-1", 7), True),
        ("flock/v1/town/status/lot-2", LOST % (b"lost", b"lot-3", 7), False),
        ("flock/v1/town/status/lot-2", LOST % (b"down", b"lot-1", 7), False),
        ("flock/v1/town/status/lot-2", LOST % (b"lost", b"lot-1", 2**31 + 1), False),
        ("flock/v1/town/status/lot-2", b'{"state":"lost","by":"lot-1"}', False),
        ("flock/v1/town/status/lot-2", b"", False),
        ("flock/v1/town/status/lot-2", b"[" * 100_000, False),
        ("flock/v1/town/status/lot-2", b"\xff", False),
    ],
)
def test_messages_that_a_device_may_originate(topic, payload, allowed):
    assert (
        origin_may_publish(
            "lot-1", topic, payload, delivery_policy(topic, payload, 1, retained=True).rank
        )
        is allowed
    )


def test_report_of_a_lost_device_needs_the_rank_of_its_incarnation():
    topic, payload = "flock/v1/town/status/lot-2", LOST % (b"lost", b"lot-1", 7)
    rank = delivery_policy(topic, payload, 1, retained=True).rank
    assert [origin_may_publish("lot-1", topic, payload, rank + more) for more in (-1, 0, 1)] == [
        False, True, False,
    ]  # fmt: skip


def test_other_devices_may_only_delete_the_state_of_a_link():
    topic = "flock/v1/s/link/gone/a"
    assert origin_may_publish("b", topic, b"", 0)
    assert not origin_may_publish("b", topic, b"", 1)
    assert not origin_may_publish("b", topic, b'{"state":"down","rtt_ms":null,"at_ms":1}', 0)
    assert not origin_may_publish("b", "flock/v1/s/status/gone", b"", 0)

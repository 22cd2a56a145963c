"""Clients use the topics below `commands/` and `wanted/` as their own, but cannot touch a device's records there."""

import pytest

from flockmq.testing import LocalFleet, until
from flockmq_broker.base.errors import PublishForbidden
from flockmq_broker.security.acl.permissions import origin_may_publish

pytestmark = pytest.mark.virtual_time

of_both_kinds = pytest.mark.parametrize(
    ("topic", "record"),
    [
        ("flock/v1/home/commands/r1", b'{"exclusive":{"robots/r1/speed":"0"}}'),
        ("flock/v1/home/wanted/r1", b'{"joins":true}'),
    ],
)


def heard(node, topic):
    got = []
    node.subscribe(
        lambda batch: got.extend((m.payload, m.qos, m.retained) for m in batch), prefixes=(topic,)
    )
    return got


@of_both_kinds
async def test_message_of_a_client_is_delivered_as_it_was_published(topic, record):
    async with LocalFleet("r1", "b") as fleet:
        got, other = heard(fleet["r1"]._node, topic), fleet["b"]._node
        for message in [(b"go", 0, False), (b'{"speed":1}', 2, False), (b"park", 1, True)]:
            other.ingress.client_publish(topic, message[0], message[1], retained=message[2])
            await until(lambda sent=message: sent in got, "the message")
        assert origin_may_publish("b", topic, b"go", 0)
        assert not origin_may_publish("b", topic, record, 0)


@of_both_kinds
@pytest.mark.parametrize("at", ["r1", "b"])
async def test_client_can_neither_write_nor_replace_nor_delete_a_record(topic, record, at):
    async with LocalFleet("r1", "b") as fleet:
        node = fleet[at]._node
        with pytest.raises(PublishForbidden):
            node.ingress.client_publish(topic, record, 1, retained=True)
        fleet[
            "r1"
        ]._node._publisher.reservations.close()  # it would withdraw a reservation without a command
        await fleet["r1"].publish(topic, record)
        await until(lambda: node.retained_value(topic) == record, "the record")
        got = heard(fleet["b"]._node, topic)
        for payload in (b"go", b""):
            node.ingress.client_publish(topic, payload, 1, retained=True)
        await until(lambda: (b"", 1, False) in got, "both messages")
        assert (b"go", 1, False) in got
        assert fleet["b"].retained_value(topic) == record

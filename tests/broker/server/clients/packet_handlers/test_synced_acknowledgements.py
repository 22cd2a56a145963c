"""When the disk has synced a turn, its publishes are acknowledged without waiting for the end of the next turn."""

from flockmq_broker.mqtt import packets
from flockmq_broker.server.ingress import TurnResult
from tests.broker.server.clients.harness import client, running


async def publish(node, raw, packet_id, qos=1):
    """Publish, and return when the node has the message."""
    count = len(node.published)
    raw.send(packets.encode_publish("t", b"x", qos, packet_id=packet_id))
    await node.until(lambda: len(node.published) > count)


async def test_only_synced_turns_are_acknowledged() -> None:
    async with running() as node, client(node) as raw:
        node.hold = True
        await publish(node, raw, 1)
        node.broker.flush(TurnResult(turn=1, durable=0))
        await publish(node, raw, 2)
        node.broker.flush(TurnResult(turn=2, durable=0))
        await publish(node, raw, 3)  # not committed yet
        node.broker.on_synced(1)
        await raw.expect(packets.PUBACK, b"\0\1")
        node.broker.on_synced(2)
        await raw.expect(packets.PUBACK, b"\0\2")
        node.broker.flush(TurnResult(turn=3, durable=3))
        await raw.expect(packets.PUBACK, b"\0\3")


async def test_acknowledgements_wait_while_the_mesh_is_congested() -> None:
    async with running() as node, client(node) as raw:
        node.hold = True
        await publish(node, raw, 1)
        node.broker.flush(TurnResult(turn=1, durable=0, congested=True))
        node.broker.on_synced(1)
        node.hold = False
        node.flush = lambda: node.broker.flush(TurnResult(turn=2, durable=1, congested=True))
        await raw.quiet()
        node.broker.flush(TurnResult(turn=3, durable=1))
        node.broker.flush(TurnResult(turn=4, durable=1))
        await raw.expect(packets.PUBACK, b"\0\1")


async def test_turns_that_could_not_be_synced_are_acknowledged_in_order_by_a_later_one() -> None:
    async with running() as node, client(node, "writer", clean=False) as raw:
        node.hold = True
        await publish(node, raw, 1, qos=2)
        node.broker.flush(TurnResult(turn=1, durable=0))
        await publish(node, raw, 2, qos=2)
        node.broker.flush(TurnResult(committed=False, turn=2, durable=2))
        node.broker.on_synced(2)
        await publish(node, raw, 3, qos=2)
        node.broker.flush(TurnResult(committed=False, turn=3, durable=3))
        node.broker.flush(TurnResult(turn=4, durable=3))
        node.broker.on_synced(4)
        for packet_id in (b"\0\1", b"\0\2", b"\0\3"):
            await raw.expect(packets.PUBREC, packet_id)

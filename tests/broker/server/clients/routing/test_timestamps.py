"""The timestamps and ticks that a recorder gets, and that other clients do not."""

import pytest

from flockmq.cli.output.message_line import MessageProperties, encoded
from flockmq_broker.storage.delivery_log.losses import CursorKind, LossCause
from flockmq_broker.topics.timestamps import CLOCK_TOPIC, LOSS_PAYLOAD
from tests.broker.server.clients.client5 import client5, publish5
from tests.broker.server.clients.harness import running
from tests.support.waiting import until


@pytest.mark.parametrize("qos", [0, 1, 2])
async def test_only_a_subscriber_to_the_clock_gets_timestamps_and_ticks(qos):
    async with running() as node, client5(node, "recorder") as recorder, client5(node) as other:
        await other.subscribe(("#", 2))
        await recorder.subscribe((CLOCK_TOPIC, 2), ("a", 2))
        ticks = [await recorder.publish() for _ in range(2)]
        other.send(
            publish5(
                "a", qos=qos, packet_id=1, block=encoded(MessageProperties(user=[("by", "me")]))
            )
        )
        (plain,) = await other.messages()
        (stamped,) = [message for message in await recorder.messages() if message[1] == "a"]
    assert [tick[:2] for tick in ticks] == [(0, CLOCK_TOPIC), (2 << 1, CLOCK_TOPIC)]
    *own, (_, stamp) = stamped[4]
    assert (stamped[0], own) == (qos << 1, plain[4])
    assert int(stamp) > int(ticks[0][4][0][1])


@pytest.mark.parametrize("logged", [[], ["a"]])
@pytest.mark.parametrize("is_recorder", [True, False])
async def test_only_a_recorder_is_told_of_a_loss_in_the_delivery_log(logged, is_recorder):
    async with running() as node, client5(node, "slow") as client:
        await client.subscribe(*[(CLOCK_TOPIC, 1)] * is_recorder, ("a", 1))
        router, session = node.broker._router, node.broker.sessions["slow"]
        router.pause(session)
        for topic in logged:
            node.broker.route(topic, b"logged", 1)
        router.log.lose(CursorKind.CLIENT, "slow", 3, (0, 0), LossCause.LOG_FULL)
        router.resume(session)
        await until(lambda: not session.uses_log, "the backlog")
        node.broker.route("a", b"live", 1)
        payloads = [message[2] for message in await client.messages() if message[2]]
    assert payloads == [LOSS_PAYLOAD] * is_recorder + [b"logged"] * len(logged) + [b"live"]

"""The timestamps and ticks that a recorder gets, and that other clients do not."""

import pytest

from flockmq_agent.cli.commands.messages.message_line import MessageProperties, encoded
from flockmq_broker.topics.timestamps import CLOCK_TOPIC
from tests.broker.server.clients.client5 import client5, publish5
from tests.broker.server.clients.harness import running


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

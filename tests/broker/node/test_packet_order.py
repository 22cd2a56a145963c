"""The packets of one connection take effect in their order, even if they arrive together."""

from itertools import product
from types import SimpleNamespace

from flockmq_broker.mqtt import packets
from tests.broker.node.fleet import start
from tests.broker.server.clients.harness import client

STEPS = ("retain", "delete", "publish", "subscribe", "unsubscribe")


def play(steps, topic):
    """Return the packets of some steps, and the payloads that a broker without any delay would answer with."""
    sent, due, retained, is_subscribed = [], [], b"", False
    for number, step in enumerate(steps, 1):
        if step == "subscribe":
            sent.append(packets.encode_subscribe(number, [(topic, 0)]))
            due += [retained] if retained else []
            is_subscribed = True
        elif step == "unsubscribe":
            sent.append(packets.encode_unsubscribe(number, [topic]))
            is_subscribed = False
        else:
            payload = b"" if step == "delete" else b"%d" % number
            sent.append(
                packets.publish_frame(step != "publish", packets.string_field(topic), payload)
            )
            due += [payload] if is_subscribed else []
            retained = retained if step == "publish" else payload
    return sent, due


async def test_any_three_packets_in_one_read_act_in_their_order(tmp_path):
    node = await start("a", tmp_path)
    wrong = {}
    try:
        async with client(SimpleNamespace(broker=node), "board") as board:
            for steps in product(STEPS, repeat=3):
                sent, due = play(steps, "-".join(steps))
                board.send(*sent)
                if (got := [payload for *_, payload in await board.messages()]) != due:
                    wrong[steps] = got, due
    finally:
        await node.stop()
    assert wrong == {}

"""The packets of one connection take effect in their order, even if they arrive together."""

from itertools import product
from types import SimpleNamespace

import pytest

from flockmq_broker.mqtt import packets
from flockmq_broker.security.users.users_file import Anonymous, Users, UsersAt
from tests.broker.node.fleet import start
from tests.broker.server.clients.harness import client
from tests.support.users import written

STEPS = ("retain", "delete", "publish", "subscribe", "unsubscribe")


def play(steps, topic, qos):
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
                packets.encode_publish(
                    topic, payload, qos, packet_id=number, retained=step != "publish"
                )
            )
            if qos == 2:
                sent.append(bytes([packets.PUBREL << 4 | 2, 2, 0, number]))
            due += [payload] if is_subscribed else []
            retained = retained if step == "publish" else payload
    return sent, due


@pytest.fixture(params=[False, True], ids=["open", "acl"])
def users(request, tmp_path):
    path = written(tmp_path / "users", "[acl]", "topic +")
    return UsersAt(Users(path), Anonymous.DEVICE) if request.param else None


@pytest.mark.slow
@pytest.mark.parametrize(
    "qos", [0, *(pytest.param(each, marks=pytest.mark.long) for each in (1, 2))]
)
async def test_any_three_packets_in_one_read_act_in_their_order(tmp_path, users, qos):
    node = await start("a", tmp_path, users=users)
    wrong = {}
    try:
        async with client(SimpleNamespace(broker=node), "board") as board:
            for steps in product(STEPS, repeat=3):
                sent, due = play(steps, "-".join(steps), qos)
                board.send(*sent)
                if (got := [payload for *_, payload in await board.messages()]) != due:
                    wrong[steps] = got, due
    finally:
        await node.stop()
    assert wrong == {}


@pytest.mark.parametrize("qos", [0, 1])
async def test_client_that_closes_at_once_loses_nothing_and_its_will_is_last(tmp_path, users, qos):
    node = await start("a", tmp_path, users=users)
    served = SimpleNamespace(broker=node)
    try:
        async with client(served, "reader") as reader:
            await reader.subscribe("t")
            async with client(served, "board", will=("t", b"will", qos, False)) as board:
                board.send(
                    packets.encode_publish("t", b"1", qos, packet_id=1),
                    packets.encode_subscribe(2, [("t", 0)]),
                    packets.encode_publish("t", b"2", qos, packet_id=3),
                    packets.encode_unsubscribe(4, ["t"]),
                    packets.encode_publish("t", b"3", qos, packet_id=5),
                )
            assert await reader.take(4) == [b"1", b"2", b"3", b"will"]
    finally:
        await node.stop()

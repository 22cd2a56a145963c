"""The will of a node's program."""

import pickle

import pytest

import flockmq
from tests.support.waiting import until

TOPIC = "home/garden"
WILL = flockmq.Will(TOPIC, "offline", qos=1, retain=True)


def copies(node):
    """Return the topics of the wills that a node keeps for its neighbours."""
    neighbours = node.clients._will_replicator._neighbours.values()
    return [copy.topic for each in neighbours for copy in each.copies.values()]


async def with_garden(kitchen, program):
    near = flockmq.Neighbour("kitchen", "127.0.0.1", kitchen.port)
    async with flockmq.Node("garden", port=0, neighbours=[near], will=WILL) as garden:
        await garden.publish(TOPIC, "online", qos=1, retain=True)
        await until(lambda: kitchen.retained_value(TOPIC) == b"online", "the value")
        await program(garden)


def test_will_can_be_passed_to_another_process():
    assert pickle.loads(pickle.dumps(WILL)) == WILL


async def test_will_is_published_if_an_exception_ends_the_program():
    async def fail(_):
        raise ZeroDivisionError

    async with flockmq.Node("kitchen", port=0) as kitchen:
        with pytest.raises(ZeroDivisionError):
            await with_garden(kitchen, fail)
        await until(lambda: kitchen.retained_value(TOPIC) == b"offline", "the will")


async def test_neighbours_have_the_will_until_the_program_says_goodbye():
    async with flockmq.Node("kitchen", port=0) as kitchen:

        async def wait(_):
            await until(lambda: copies(kitchen) == [TOPIC], "a copy")

        await with_garden(kitchen, wait)
        await until(lambda: copies(kitchen) == [], "the goodbye")
        assert kitchen.retained_value(TOPIC) == b"online"


@pytest.mark.parametrize(
    ("will", "error"),
    [
        (flockmq.Will("a/+", "x"), ValueError),
        (flockmq.Will("mesh/x", "x"), ValueError),
        (flockmq.Will("a", "x", qos=3), ValueError),
        (flockmq.Will("a", None), TypeError),
        (flockmq.Will("a", bytes(16_385)), ValueError),
    ],
)
def test_invalid_will_is_rejected(will, error):
    with pytest.raises(error):
        flockmq.Node("kitchen", port=0, will=will)

"""The messages of the minimal clients, and that a loss among them is detected."""

import pytest

from bench.brokers.packet_table import PAYLOAD_BYTES, Received, publishes
from bench.common.processes import BenchFailed


@pytest.mark.parametrize("qos", [0, 1])
def test_each_message_is_acknowledged_by_its_packet_id(qos):
    table = publishes(["a/b"], qos, 300)
    received = Received(table, qos)
    answers = received.add(table.tobytes())
    assert received.problem(300) is None
    assert answers[-4:] == (b"\x40\2\x01\x2c" if qos else b"")


@pytest.mark.parametrize("qos", [0, 1])
def test_lost_duplicated_and_reordered_messages_are_detected(qos):
    table = publishes(["a/b", "a/c"], qos, 10)

    def judged(order):
        received = Received(table, qos)
        stream = b"".join(table[number].tobytes() for number in order)
        answers = b"".join(received.add(stream[i : i + 100]) for i in range(0, len(stream), 100))
        assert len(answers) == (4 * len(order) if qos else 0)
        return received.problem(10)

    assert judged(range(10)) is None
    assert "1 were lost and 0 duplicated" in judged(range(9))
    assert "0 were lost and 1 duplicated" in judged([*range(10), 9])
    assert "order" in judged([1, 0, *range(2, 10)])


def test_unexpected_packet_is_rejected():
    received = Received(publishes(["t"], 0, 2), 0)
    with pytest.raises(BenchFailed):
        received.add(bytes(2 * (PAYLOAD_BYTES + 6)))

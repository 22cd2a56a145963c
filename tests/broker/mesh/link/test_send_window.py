"""The window that paces one link, driven by pings and their answers alone."""

from random import Random

import pytest

from flockmq_broker.mesh.limits import MS
from flockmq_broker.mesh.link.send_window import (
    LOSSY_MS,
    PINGS_MAX,
    START_BYTES_MAX,
    WINDOW_BYTES_MAX,
    SendWindow,
)
from flockmq_broker.mesh.wire import frame
from tests.broker.mesh.graph import Graph


class Link:
    def __init__(self, rtt_ms=20):
        self.now_ns = 60_000 * MS
        self.window = SendWindow(self.now_ns, is_paced=True)
        self.carry(0, rtt_ms)

    def wait(self, duration_ms):
        self.now_ns += duration_ms * MS
        self.window.advance(self.now_ns)

    def send(self, size_bytes):
        """Send data with a ping behind it, and return the ping's stamp."""
        self.window.sent_bytes += size_bytes
        self.window.on_ping(self.now_ns)
        return self.now_ns

    def carry(self, size_bytes, rtt_ms):
        stamp = self.send(size_bytes)
        self.now_ns += rtt_ms * MS
        self.window.on_pong(stamp, self.now_ns)


@pytest.mark.parametrize(
    ("rtt_ms", "carried_bytes", "taken_ms", "size_bytes", "step_bytes"),
    [
        pytest.param(20, 0, 20, 8_000, 2_400, id="smallest"),
        pytest.param(970, 0, 970, START_BYTES_MAX, 2_400, id="smallest on a long path"),
        pytest.param(20, 100_000, 100, 50_000, 15_000, id="round trip and 30 ms at the rate"),
        pytest.param(20, 100_000, 34, 200_000, 60_000, id="doubled without a queue"),
        pytest.param(20, 80_000, 40, 100_000, 30_000, id="not doubled with a short queue"),
        pytest.param(0, 1 << 40, 1, WINDOW_BYTES_MAX, WINDOW_BYTES_MAX // 2, id="largest"),
    ],
)
def test_window_follows_the_rate(rtt_ms, carried_bytes, taken_ms, size_bytes, step_bytes):
    link = Link(rtt_ms)
    link.carry(carried_bytes, taken_ms)
    window = link.window
    assert (window.size_bytes, window.step_bytes) == (size_bytes, step_bytes)
    for more_bytes, needs_ping in (step_bytes - 1, False), (1, True):
        window.sent_bytes += more_bytes
        assert window.needs_ping() == needs_ping
    for more_bytes, is_open in (size_bytes - step_bytes - 1, True), (1, False):
        window.sent_bytes += more_bytes
        assert window.is_open() == is_open


@pytest.mark.parametrize(
    ("carried_bytes", "is_slow"), [(0, False), (190_000, True), (210_000, False)]
)
def test_link_is_slow_if_it_was_measured_below_16_mbit_s(carried_bytes, is_slow):
    link = Link()
    link.carry(carried_bytes, 100)
    assert link.window.is_slow() == is_slow
    assert (link.window.fast_ns == link.now_ns) == (carried_bytes > 0 and not is_slow)


@pytest.mark.parametrize(
    ("pauses_ms", "size_bytes"),
    [([300], 50_000), ([300, 250], 50_000), ([300, 300], 8_000), ([600], 8_000)],
)
def test_window_estimate_survives_only_a_short_pause(pauses_ms, size_bytes):
    link = Link()
    link.carry(100_000, 100)
    for each in pauses_ms:
        link.wait(each)
    assert link.window.size_bytes == size_bytes


def test_light_traffic_leaves_the_window_without_a_ping():
    link = Link()
    link.window.sent_bytes += 8_100
    for is_closed in True, True, False:
        assert (link.window.is_busy(), link.window.is_open()) == (is_closed, not is_closed)
        link.wait(2)
    link.send(0)
    assert link.window.is_busy()


def test_lost_ping_behind_data_ends_the_pacing_for_a_while():
    link = Link()
    for lost_bytes, is_open in (0, False), (1_000, True):
        link.send(lost_bytes)
        link.wait(1)
        link.carry(0, 20)
        stamp = link.send(1 << 20)
        assert link.window.is_open() == is_open
        if not is_open:
            link.wait(10_000)
            link.window.on_pong(stamp, link.now_ns)
            link.carry(0, 20)
    for duration_ms, is_open in (LOSSY_MS - 500, True), (600, False):
        link.wait(duration_ms)
        assert link.window.is_open() == is_open


def test_least_round_trip_forgets_a_shorter_path_after_four_periods():
    link, least_ms = Link(), []
    for _ in range(9):
        link.wait(2_500)
        link.carry(0, 40)
        least_ms.append(link.window.least_rtt_ns // MS)
    assert least_ms == [20] * 7 + [40] * 2


def test_busy_link_is_drained_and_measured_once_in_a_period():
    link = Link()
    link.wait(5_000)
    first = link.send(100_000)
    link.wait(1)
    second = link.send(100)
    link.wait(29)
    link.window.on_pong(first, link.now_ns)
    assert (link.window.is_open(), link.window.needs_ping()) == (False, True)
    link.send(0)
    assert not link.window.needs_ping()
    link.window.on_pong(second, link.now_ns)
    assert (link.window.is_open(), link.window.needs_ping()) == (True, True)


def test_only_a_new_link_is_pinged_before_a_long_record():
    for window, is_new in (SendWindow(0, is_paced=True), True), (Link().window, False):
        assert not window.needs_ping()
        window.before_fragments()
        assert window.needs_ping() == is_new


def test_answer_to_the_last_of_too_many_pings_covers_all_data():
    link = Link()
    for _ in range(PINGS_MAX + 10):
        link.wait(1)
        stamp = link.send(100)
    link.window.on_pong(stamp, link.now_ns)
    assert link.window.delivered_bytes == 100 * (PINGS_MAX + 10)


def test_ping_shares_the_frame_of_the_message_that_makes_it_due():
    graph = Graph({"a": "a", "b": "b"}, [("a", "b")])
    mesh, chance, frames = graph.meshes["a"], Random(1), []
    for _ in range(30):
        mesh.publish("t", chance.randbytes(100), graph.now_ns)
        mesh.finish_bundles(graph.now_ns)
        for _ in range(2):
            frames += mesh.frames_to_send("b", 1 << 16, graph.now_ns)
    kinds = [[kind for kind, _ in frame.decode_frame(each)] for each in frames]
    assert any(frame.PING in each for each in kinds)
    assert [frame.PING] not in kinds

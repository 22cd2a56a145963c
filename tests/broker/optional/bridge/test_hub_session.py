"""Tests a session between two devices through a simulated hub, on virtual time."""

from random import Random

import pytest

from flockmq_broker.mesh.limits import FRAME_BYTES_MAX
from flockmq_broker.optional.bridge.hubs.packet_sizes import BODY_BYTES_MIN, HubSizes
from flockmq_broker.optional.bridge.hubs.session import (
    ENVELOPE_BYTES,
    HELD_FRAMES_MAX,
    HOLD_MS,
    MS,
    OFFER_MS_MAX,
    HubSession,
    announcement,
    is_announcement,
)
from sim.devices.releases import LAST, release

KEY = b"k" * 32


class Hub:
    """Two sessions, `a` and `b`, and a hub between them that delivers as `deliver` says.

    `deliver` is called with the receiver and an envelope, and returns what arrives: (delay in ms, data).
    """

    def __init__(self, seed=1, key_a=KEY, key_b=KEY):
        self.random = Random(seed)
        self.now_ns = 0
        self.ends = {}
        for name, peer, key in (("a", "b", key_a), ("b", "a", key_b)):
            self.restart(name, peer, key)
        self.in_transit = []
        self.sent = []
        self.received = {"a": [], "b": []}
        self.established_count = {"a": 0, "b": 0}
        self.wanted = {"a": True, "b": True}
        self.deliver = lambda to, data: [(1, data)]

    def restart(self, name, peer, key=KEY):
        self.ends[name] = HubSession(name, peer, key, self._draw, self.now_ns)

    def _draw(self):
        return self.random.getrandbits(64) | 1

    def _do(self, name, outcome):
        if outcome.up:
            self.established_count[name] += 1
            self.received[name].append([])
        to = "b" if name == "a" else "a"
        for envelope in outcome.send:
            self.put(to, envelope)
        for frame in outcome.frames:
            self.received[name][-1].append(frame)

    def put(self, to, envelope):
        self.sent.append((to, envelope))
        for delay_ms, data in self.deliver(to, envelope):
            self.in_transit.append((self.now_ns + delay_ms * MS, len(self.sent), to, data))

    def send(self, name, *frames, bytes_max=FRAME_BYTES_MAX):
        for envelope in self.ends[name].wrap(list(frames), bytes_max):
            self.put("b" if name == "a" else "a", envelope)

    def close(self, name):
        self._do(name, self.ends[name].close(self.now_ns))

    def run(self, ms):
        until_ns = self.now_ns + ms * MS
        while self.now_ns < until_ns:
            self.now_ns += MS
            self.in_transit.sort(key=lambda item: item[:2])
            while self.in_transit and self.in_transit[0][0] <= self.now_ns:
                _, _, to, data = self.in_transit.pop(0)
                end = self.ends[to]
                wanted = self.wanted[to] and not end.is_up
                self._do(to, end.receive(data, self.now_ns, wanted=wanted))
            for name, end in self.ends.items():
                wanted = self.wanted[name] and not end.is_up
                due_ns = end.next_timer(wanted=wanted)
                if due_ns is not None and due_ns <= self.now_ns:
                    self._do(name, end.handle_timer(self.now_ns, wanted=wanted))

    def connected(self):
        return self.ends["a"].is_up and self.ends["b"].is_up


def connected(**options):
    hub = Hub(**options)
    hub.run(50)
    assert hub.connected()
    return hub


def frames(count, start=0):
    return [b"frame %d" % number for number in range(start, start + count)]


def test_frames_arrive_in_order_in_both_directions():
    hub = connected()
    assert hub.ends["a"].rank == hub.ends["b"].rank
    hub.send("a", *frames(100))
    hub.send("b", *frames(50))
    hub.run(20)
    assert hub.received["b"] == [frames(100)]
    assert hub.received["a"] == [frames(50)]
    assert hub.established_count == {"a": 1, "b": 1}


def test_envelope_adds_42_bytes():
    hub = connected()
    (envelope,) = hub.ends["a"].wrap([bytes(65_536)])
    assert len(envelope) == 65_536 + ENVELOPE_BYTES == 65_536 + 42


@pytest.mark.slow
def test_unanswered_offers_are_repeated_at_growing_intervals():
    hub = Hub()
    hub.deliver = lambda to, data: []
    hub.run(60_000)
    offers = [to for to, _ in hub.sent if to == "b"]
    assert 60_000 / OFFER_MS_MAX <= len(offers) <= 60_000 / OFFER_MS_MAX + 5


def test_devices_with_different_keys_do_not_establish_a_session():
    hub = Hub(key_b=b"x" * 32)
    hub.run(10_000)
    assert not hub.connected()
    assert hub.ends["a"].counters["refused"] > 3


def test_tag_detects_damage_without_a_key():
    hub = connected(key_a=b"", key_b=b"")
    (envelope,) = hub.ends["a"].wrap([b"frame"])
    hub.put("b", envelope[:30] + b"\0" + envelope[31:])
    hub.run(100)
    assert hub.received["b"] == [[]]
    assert hub.ends["b"].counters["refused"] == 1


def test_reordered_frames_are_put_in_order():
    hub = connected()
    order = [3, 0, 1, 4, 2, 7, 6, 5]
    envelopes = hub.ends["a"].wrap(frames(8))
    for number in order:
        hub.put("b", envelopes[number])
    hub.run(10)
    assert hub.received["b"] == [frames(8)]
    assert hub.ends["b"].counters["early"] == 4


def test_later_frames_wait_for_a_missing_one_for_a_limited_time():
    hub = connected()
    envelopes = hub.ends["a"].wrap(frames(5))
    for number in (0, 2, 3, 4):
        hub.put("b", envelopes[number])
    hub.run(HOLD_MS - 5)
    assert hub.received["b"] == [frames(1)]
    hub.run(20)
    assert hub.received["b"] == [[b"frame 0", *frames(3, 2)]]
    assert hub.ends["b"].counters["lost"] == 1
    hub.put("b", envelopes[1])
    hub.run(10)
    assert hub.received["b"] == [[b"frame 0", *frames(3, 2)]], (
        "a frame that counts as lost must not arrive later"
    )


def test_number_of_frames_that_wait_for_a_missing_one_is_limited():
    hub = connected()
    envelopes = hub.ends["a"].wrap(frames(HELD_FRAMES_MAX + 2))
    for envelope in envelopes[1:]:
        hub.put("b", envelope)
    hub.run(5)
    assert hub.received["b"] == [frames(HELD_FRAMES_MAX + 1, 1)]


@pytest.mark.parametrize("when", ["same session", "next session", "after both restart"])
def test_replayed_envelopes_are_rejected(when):
    hub = connected()
    hub.send("a", *frames(5))
    hub.send("b", *frames(5))
    hub.run(10)
    if when == "next session":
        hub.close("a")
        hub.run(2_000)
    elif when == "after both restart":
        hub.restart("a", "b")
        hub.restart("b", "a")
        hub.run(2_000)
    assert hub.connected()
    established_count = dict(hub.established_count)
    before = {
        name: [list(frames) for frames in sessions] for name, sessions in hub.received.items()
    }
    for to, envelope in list(hub.sent):
        hub.in_transit.append((hub.now_ns, 0, to, envelope))
    hub.run(3_000)
    assert hub.received == before
    assert hub.established_count == established_count, (
        "replayed envelopes must not establish or end a session"
    )
    hub.send("a", b"fresh")
    hub.run(10)
    assert hub.received["b"][-1][-1] == b"fresh"


def test_replayed_envelopes_do_not_establish_a_session_while_the_peer_is_away():
    hub = connected()
    sent = list(hub.sent)
    hub.restart("b", "a")
    hub.established_count["b"] = 0
    hub.deliver = lambda to, data: []  # only replayed envelopes arrive
    for to, envelope in sent:
        if to == "b":
            hub.in_transit.append((hub.now_ns, 0, to, envelope))
    hub.run(10_000)
    assert hub.established_count["b"] == 0


def test_session_is_established_again_at_once_after_a_restart():
    hub = connected()
    hub.send("a", *frames(3))
    hub.run(1_000)
    hub.restart("b", "a")
    hub.run(20)
    assert hub.connected()
    assert hub.established_count == {"a": 2, "b": 2}
    hub.send("b", b"again")
    hub.run(10)
    assert hub.received["a"] == [[], [b"again"]]


def test_closing_ends_the_session_at_the_peer_until_a_new_one_is_wanted():
    hub = connected()
    hub.run(2_000)
    hub.close("a")
    hub.wanted["a"] = False
    hub.run(5)
    assert not hub.ends["b"].is_up
    hub.run(10_000)
    assert not hub.ends["b"].is_up, "no session while the peer has a better link"
    hub.wanted["a"] = True
    hub.ends["a"].offer_now(hub.now_ns)
    hub.run(10)
    assert hub.connected()


def test_short_sessions_are_followed_by_longer_pauses():
    hub = connected()
    for _ in range(2_000):
        if hub.ends["a"].is_up:
            hub.close("a")
        hub.ends["a"].offer_now(hub.now_ns)
        hub.ends["b"].offer_now(hub.now_ns)
        hub.run(10)
    assert hub.established_count["a"] <= 12


def test_frame_that_is_returned_to_its_sender_is_rejected():
    hub = connected()
    (envelope,) = hub.ends["a"].wrap([b"mine"])
    hub.put("a", envelope)
    hub.run(10)
    assert hub.received["a"] == [[]]
    assert hub.ends["a"].counters["refused"] == 1


def test_announcement_is_valid_only_for_its_sender_and_key():
    assert is_announcement(KEY, "a", announcement(KEY, "a"))
    assert not is_announcement(KEY, "b", announcement(KEY, "a"))
    assert not is_announcement(KEY, "a", announcement(b"other", "a"))
    assert not is_announcement(KEY, "a", b"")


@pytest.mark.parametrize("seed", range(20))
def test_frames_arrive_once_and_in_order_through_a_faulty_hub(seed):
    hub = Hub(seed)
    chance = Random(seed + 1000)
    recorded = []

    def deliver_badly(to, data):
        recorded.append((to, data))
        fates = []
        roll = chance.random()
        if roll < 0.2:
            return []
        if roll < 0.25:
            cut = chance.randrange(len(data) + 1)
            fates.append((1, data[:cut]))
        elif roll < 0.3:
            at = chance.randrange(len(data))
            fates.append(
                (1, data[:at] + bytes([data[at] ^ 1 << chance.randrange(8)]) + data[at + 1 :])
            )
        else:
            fates.append((chance.choice([1, 1, 1, 5, 30, 80]), data))
        if chance.random() < 0.2:
            fates.append((chance.randrange(1, 200), data))
        if chance.random() < 0.3:
            fates += [
                (1, old) for at, old in chance.sample(recorded, min(3, len(recorded))) if at == to
            ]
        return fates

    hub.deliver = deliver_badly
    sent = {"a": [], "b": []}
    for turn in range(300):
        for name in "ab":
            frame = b"%s %d" % (name.encode(), turn)
            if hub.ends[name].is_up:
                sent[name].append(frame)
                hub.send(name, frame)
        if chance.random() < 0.004:
            hub.close(chance.choice("ab"))
        hub.run(10)
    for name, other in (("a", "b"), ("b", "a")):
        frames_received = [frame for session in hub.received[name] for frame in session]
        numbers = [int(frame.split()[1]) for frame in frames_received]
        assert set(frames_received) <= set(sent[other])
        assert numbers == sorted(set(numbers)), "frames must arrive in order and once"
        assert len(numbers) > 30
    hub.deliver = lambda to, data: [(1, data)]
    hub.run(OFFER_MS_MAX + 1_000)
    assert hub.connected()
    hub.send("a", b"peace")
    hub.run(100)
    assert hub.received["b"][-1][-1] == b"peace"


def large_frames(count):
    return [Random(number).randbytes(FRAME_BYTES_MAX - number) for number in range(count)]


def test_frames_that_are_too_large_for_the_hub_are_split():
    hub = connected()
    sent = [*large_frames(3), b"small", *large_frames(1)]
    hub.send("a", *sent, bytes_max=BODY_BYTES_MIN)
    hub.run(20)
    assert hub.received["b"] == [sent]
    assert max(len(data) for _, data in hub.sent) <= BODY_BYTES_MIN + 2 + ENVELOPE_BYTES


@pytest.mark.parametrize("seed", range(5))
def test_lost_part_loses_only_its_frame(seed):
    hub = connected(seed=seed)
    chance = Random(seed)

    def deliver(to, data):
        roll = chance.random()
        return [] if roll < 0.02 else [(chance.randrange(1, 10), data)] * (2 if roll > 0.9 else 1)

    hub.deliver = deliver
    sent = [Random(number).randbytes(2_000) for number in range(60)]
    for frame in sent:
        hub.send("a", frame, bytes_max=300)
        hub.run(2)
    hub.run(100)
    received = hub.received["b"][0]
    assert 10 < len(received) < 60
    assert received == [frame for frame in sent if frame in received]


def test_parts_of_different_frames_are_not_joined():
    hub = connected()
    envelopes = hub.ends["a"].wrap([b"a" * 300, b"b" * 300, b"last"], 100)
    for number in (0, 1, 5, 6):
        hub.put("b", envelopes[number])
    hub.run(HOLD_MS + 10)
    assert hub.received["b"] == [[b"last"]]


@pytest.mark.parametrize("limit", [400, 1_000, 10_000, 60_000, 100_000])
def test_packet_size_adapts_to_the_hubs_limit(limit):
    sizes, chance = HubSizes(), Random(limit)
    hang_ups = 0
    for _ in range(1_000):
        body = min(chance.choice([100, 5_000, FRAME_BYTES_MAX]), sizes.body_bytes_max)
        size = body + ENVELOPE_BYTES + 2
        needs_probe = sizes.needs_probe(size)
        if size > limit:
            sizes.on_hang_up()
            hang_ups += 1
        elif needs_probe:
            sizes.on_answer()
    assert hang_ups <= 2 * 8
    assert sizes.body_bytes_max >= min(limit // 2 - 200, FRAME_BYTES_MAX) or limit == 400


@pytest.mark.slow
def test_last_release_sends_and_gets_frames_in_parts():
    try:
        old = release(LAST).broker("optional.bridge.hubs.session")
    except ValueError:
        pytest.skip("needs the history of the repository")
    hub, frames = Hub(), large_frames(1)
    hub.ends["b"] = old.HubSession("b", "a", KEY, hub._draw, 0)
    hub.run(50)
    for name in "ab":
        hub.send(name, *frames, bytes_max=1_000)
    hub.run(20)
    assert hub.received == {"a": [frames], "b": [frames]}

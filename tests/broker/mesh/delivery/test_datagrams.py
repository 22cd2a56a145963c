"""Latest values as datagrams from a to c, whose links go through b."""

from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from flockmq_broker.mesh.delivery.datagram_receiver import SILENT_MS
from flockmq_broker.mesh.dispatch.publish_options import Policy
from flockmq_broker.mesh.forwarding.datagram_sender import CHANNELS_MAX, INTEREST_MS, DatagramSender
from flockmq_broker.mesh.limits import BUNDLE_MESSAGES_MAX, CLOCK_MAX, MS
from flockmq_broker.mesh.link.datagram_channel import OVERHEAD_BYTES, Interest, encode_interest
from flockmq_broker.mesh.tables.interests import (
    ORIGINS_MAX,
    STALE_MS,
    TOPICS_MAX,
    Interests,
    UseLinks,
)
from flockmq_broker.mesh.wire import frame
from flockmq_broker.mesh.wire.message import Message
from flockmq_broker.mesh.wire.values import EncodedValues
from flockmq_broker.security.signing.strength import TagStrength
from flockmq_broker.services.datagrams.keys import SECRET_BYTES, make_channel
from sim.datagrams import DatagramNetwork
from sim.device import NEVER_NS
from sim.network import WALL_MS
from sim.path import PathConditions
from tests.broker.mesh.ages import Ages, send
from tests.broker.security.identity.fleet import FleetIdentities


def row(seed=0, *, is_cut=False, topics=("t",), **options):
    network = DatagramNetwork("abc", [("a", "b"), ("b", "c")], seed, **options)
    for topic in topics:
        mesh(network).interests.add("a", topic, NEVER_NS)
    network.open_channel(*ends(1))
    network.run(1_000)
    if is_cut:
        network.partition([("b", "c")])
    return network


def mesh(network, name="c"):
    return network.devices[name].running


def scan(network, count, **options):
    for _ in range(count):
        send(network, **options)
        network.run(100)


def record_of(network, name, topic="t"):
    """Return the record that a device would put into a datagram for a new message."""
    near, far = ends(99, "spy")
    sender = mesh(network, name).datagram_sender
    sender.add(near, network.now_ns)
    interest = Interest(network.now_ns, False, mesh(network).interests.topics("a"))
    sender.receive(far.seal(encode_interest(interest)).data, None, network.now_ns)
    mesh(network, name).publish(topic, b"genuine", network.now_ns, Policy(lifetime_ms=500))
    mesh(network, name).finish_bundles(network.now_ns)
    data = sender.outgoing[-1].data
    sender.outgoing.clear()
    return far.open(data, None)


def inject(network, plain):
    """Give c a plaintext under the keys of a."""
    channel = next(iter(mesh(network, "a").datagram_sender.receivers.values())).channel
    mesh(network).datagram_receiver.receive("a", channel.seal(plain).data, None, network.now_ns)
    network.turn("c")


def ends(seed, receiver="c"):
    secret = Random(seed).randbytes(SECRET_BYTES)
    return make_channel(receiver, secret, is_origin=True), make_channel(
        "a", secret, is_origin=False
    )


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize("seed", range(6))
def test_values_come_once_in_order_and_with_their_true_age_and_other_topics_lose_nothing(seed):
    ages = Ages("c")
    network = row(seed, watchers=[ages])
    network.air.loss, network.air.duplicate, network.air.latency_more_ms = 0.2, 0.2, 80
    for number in range(200):
        if number % 10 == 0:
            network.clog("b", "c", network.now_ns + 700 * MS)
        mesh(network, "a").publish(
            "other", b"%d" % network.now_ns, network.now_ns, Policy(lifetime_ms=60_000)
        )
        scan(network, 1)
    network.run(1_000)
    received = network.devices["c"].received
    values = [int(each[3]) for each in received if each[2] == "t"]
    assert values == sorted(set(values))
    assert len(values) > 150
    assert len(received) - len(values) == 200
    assert all(true_ms <= told_ms for true_ms, told_ms in ages.got)


def test_relay_that_gets_datagrams_still_forwards():
    network = row(topics=(), latency_ms=(30, 30))
    mesh(network, "b").interests.add("a", "t", NEVER_NS)
    network.open_channel(*ends(2, "b"))
    scan(network, 10)
    assert len(network.payloads("b")) == len(network.payloads("c")) == 10


@pytest.mark.parametrize(("scans", "missed"), [(9, 0), (200, 2)])
def test_values_resume_after_an_outage_without_any_link(scans, missed):
    network = row(is_cut=True)
    network.air.loss = 1
    scan(network, scans)
    network.air.loss = 0
    scan(network, 5)
    assert 5 - missed <= len(network.payloads("c")) <= 5


def test_datagram_that_has_expired_on_its_way_is_dropped():
    network = row(is_cut=True)
    network.air.latency_min_ms = 501
    scan(network, 20)
    assert network.payloads("c") == []


@pytest.mark.parametrize(
    "options", [{"qos": 1}, {"retained": True}, {"lifetime_ms": 0}, {"topic": "u"}, {"will": 7}]
)
def test_only_wanted_latest_values_are_delivered(options):
    network = row(is_cut=True)
    scan(network, 1, **options)
    assert network.payloads("c") == []


@pytest.mark.parametrize("is_dead", [False, True])
def test_origin_stops_when_the_subscription_ends(is_dead):
    network = row()
    mesh(network).interests.add("a", "t", network.now_ns)
    if is_dead:
        network.kill("c")
    network.run(INTEREST_MS + 1)
    network.datagrams.clear()
    send(network)
    assert network.datagrams == []


@pytest.mark.parametrize(("size", "left_out"), [(9_000, 10), (7_000, 7)])
def test_large_and_frequent_values_take_only_the_links(size, left_out):
    network = row()
    for number in range(10):
        network.publish("a", "t", Random(number).randbytes(size), lifetime_ms=5_000)
    network.run(2_000)
    assert mesh(network, "a").datagram_sender.left_out == left_out
    assert network.payloads("c")[-1] == Random(9).randbytes(size)


def test_datagram_from_the_future_is_dropped_and_resets_the_bound():
    network = row(is_cut=True)
    (receiver,) = mesh(network, "a").datagram_sender.receivers.values()
    receiver.clock.reset(network.now_ns + 60_000 * MS, network.now_ns)
    scan(network, 1)
    network.run(100)
    assert network.payloads("c") == []
    scan(network, 1)
    assert len(network.payloads("c")) == 1


def test_values_count_as_those_of_the_channels_origin_and_need_its_permission(tmp_path):
    identities, foreign = FleetIdentities(tmp_path, now_ms=WALL_MS), "flock/v1/town/tracks/b/eye"
    for name in "abc":
        identities.join(name)
    network = row(
        is_cut=True,
        topics=("t", foreign),
        make_authenticator=lambda name: identities.seals(name, TagStrength.MAC),
    )
    mesh(network).interests.add("b", foreign, NEVER_NS)
    for origin, topic in ("b", foreign), ("a", foreign), ("a", "t"):
        record = record_of(network, origin, topic)
        assert record[0] == frame.VALUES
        inject(network, record)
    assert [(each[0], *each[2:4]) for each in network.devices["c"].received] == [
        ("a", "t", b"genuine")
    ]


@pytest.mark.parametrize(
    ("incarnation", "count", "fields", "is_refused"),
    [
        (1, 1, {}, False),
        (0, 1, {}, True),
        (1, BUNDLE_MESSAGES_MAX + 1, {}, True),
        (1, 1, {"flags": 1}, True),
        (1, 1, {"flags": 2}, True),
        (1, 1, {"lifetime_ms": 0}, True),
        (1, 1, {"lifetime_ms": 2**40}, True),
        (1, 1, {"clock": CLOCK_MAX}, True),
    ],
)
def test_record_beyond_the_limits_is_refused(incarnation, count, fields, is_refused):
    network = row(is_cut=True)
    plain = {"clock": 1, "flags": 0, "lifetime_ms": 500, "rank": 0, "topic": "t", "payload": b"x"}
    values = [Message(**plain | {"payload": b"%d" % (at % 99)} | fields) for at in range(count)]
    inject(network, EncodedValues(incarnation, values).record(network.now_ns))
    assert mesh(network).datagram_receiver.refused == is_refused
    assert bool(network.payloads("c")) is not is_refused


def test_pose_report_shrinks_to_half():
    topic = "flock/v1/yard/tracks/a/pose-of-this-device"
    report = (
        b'{"frame":"map","ttl_ms":2000,"period_ms":220,"tracks":[{"object":"0-hdmwuk","kind":"rover","position":'
        b'[-2.77,-4.06],"velocity":[0.41,-0.12],"variance":[0.02,0.0,0.02,0.25]}],"delay_ms":0.3,"pose":[-2.77,-4.06,1.617]}'
    )
    network = row(is_cut=True, topics=(topic,))
    network.publish("a", topic, report, lifetime_ms=1_999)
    _, data = network.datagrams[-1]
    network.run(50)
    assert network.payloads("c") == [report]
    assert len(data) - OVERHEAD_BYTES < 0.55 * (len(topic) + len(report))


def test_values_of_one_turn_share_a_datagram_that_has_only_the_wanted_ones():
    network = row(is_cut=True, topics=("t", "u"))
    network.datagrams.clear()
    for topic, size in ("t", 10), ("unwanted", 900), ("u", 10):
        payload = Random(0).randbytes(size)
        mesh(network, "a").publish(topic, payload, network.now_ns, Policy(lifetime_ms=500))
    network.turn("a")
    ((_, data),) = network.datagrams
    network.run(50)
    assert len(data) < 200
    assert [each[2] for each in network.devices["c"].received] == ["t", "u"]


def test_only_a_new_authentic_subscription_gets_an_answer_and_moves_the_address():
    sender, (near, far) = DatagramSender(), ends(1)
    sender.add(near, 0)
    first, second = (far.seal(encode_interest(Interest(5, False, []))).data for _ in range(2))
    assert len(sender.receive(first, "here", 0).data) < len(first)
    damaged = [
        second[:at] + bytes([second[at] ^ 1]) + second[at + 1 :] for at in range(len(second))
    ]
    reflected = near.seal(encode_interest(Interest(5, False, []))).data
    for data in (first, reflected, *damaged, *(second[:at] for at in range(len(second)))):
        assert sender.receive(data, "elsewhere", 0) is None
    assert near.address == "here"
    assert sender.receive(second, "roamed", 0).channel.address == "roamed"


def test_new_keys_replace_the_old_ones_with_their_first_use():
    sender = DatagramSender()
    pairs = [ends(seed) for seed in range(3)]

    def works(number):
        return bool(
            sender.receive(
                pairs[number][1].seal(encode_interest(Interest(5, False, []))).data, None, 0
            )
        )

    for near, _ in pairs:
        sender.add(near, 0)
        assert works(0)
    assert [works(1), works(2), works(0)] == [False, True, False]


def test_expiring_message_of_a_user_keeps_no_report_of_its_turn_off_datagrams():
    network = row(is_cut=True)
    mesh(network, "a").publish(
        "u", Random(0).randbytes(9_000), network.now_ns, Policy(lifetime_ms=1_000)
    )
    scan(network, 1)
    assert len(network.payloads("c")) == 1


def test_channels_and_subscriptions_are_limited():
    sender, interests = DatagramSender(), Interests()
    for number in range(CHANNELS_MAX + 5):
        sender.add(ends(number, f"d{number}")[0], number)
    assert len(sender.receivers) == CHANNELS_MAX
    assert sum(interests.add(f"d{number}", "0", 1) for number in range(99)) == ORIGINS_MAX
    assert sum(interests.add("d0", str(number), 2) for number in range(99)) == TOPICS_MAX
    interests.expire(1)
    assert interests.origins() == ["d0"]


def test_stalest_subscription_is_evicted_for_a_new_one():
    interests, later_ns = Interests(), 2 * STALE_MS * MS
    for number in range(ORIGINS_MAX):
        interests.add(f"d{number}", "0", number)
    for number in range(1, TOPICS_MAX):
        interests.add("d0", str(number), later_ns)
    before = set(interests.origins())
    assert interests.add("new", "0", later_ns)
    assert before ^ set(interests.origins()) == {"d1", "new"}
    assert [interests.add("d0", topic, later_ns) for topic in "xy"] == [True, False]


@pytest.mark.long
@given(
    st.binary(max_size=80),
    st.sampled_from(["t", "flock/v1/town/tracks/a/eye", "compressed" * 30]),
)
def test_no_plaintext_of_a_member_raises(noise, topic):
    network = row(topics=(topic,))
    record = record_of(network, "a", topic)
    for at in range(len(record)):
        inject(network, record[:at] + noise[:2] + record[at + len(noise[:2]) :])
    inject(network, noise)
    sender, (near, far) = DatagramSender(), ends(1)
    sender.add(near, 0)
    for end in range(len(noise) + 1):
        sender.receive(far.seal(noise[:end]).data, None, 0)


def test_long_value_travels_in_datagrams_that_need_no_ip_fragments():
    network = row(is_cut=True)
    network.air = network._air.conditions = PathConditions(1, 0)
    report = Random(0).randbytes(5_000)
    network.publish("a", "t", report, lifetime_ms=500)
    network.run(100)
    assert network.payloads("c") == [report]
    assert max(len(data) for _, data in network.datagrams) == 1_232


def once(use_links=UseLinks.AFTER_LOSS):
    """Return a row in which c has had time to mute a sampled topic in which it has an interest."""
    network = row(topics=())
    mesh(network).interests.add("a", "t", NEVER_NS, use_links)
    mesh(network, "a").sample("t", 2_000)
    scan(network, 40, lifetime_ms=2_500)
    return network


@pytest.mark.parametrize("use_links", UseLinks)
def test_value_that_comes_as_a_datagram_needs_no_bundle_unless_it_is_wanted_twice(use_links):
    network = once(use_links)
    scan(network, 20, lifetime_ms=2_500)
    origin = mesh(network, "a")._state.origin
    before = origin.last_position(4)[1]
    scan(network, 20, lifetime_ms=2_500)
    assert origin.last_position(4)[1] - before == (20 if use_links is UseLinks.ALWAYS else 1)
    assert network.payloads("c")[-30:] == network.payloads("a")[-30:]


@pytest.mark.parametrize(("lost", "is_muted"), [(3, True), (4, False)])
def test_patient_reader_asks_the_links_only_after_an_outage(lost, is_muted):
    network = once(UseLinks.AFTER_OUTAGE)
    network.air.loss = 1
    scan(network, lost, lifetime_ms=2_500)
    network.air.loss = 0
    scan(network, 2, lifetime_ms=2_500)
    assert bool(mesh(network).muting.muted) is is_muted


def test_one_lost_datagram_makes_a_topic_take_both_ways_for_a_while():
    network = once()
    for loss, count, is_muted in ((1, 1, True), (0, 1, False), (0, 45, False), (0, 20, True)):
        network.air.loss = loss
        scan(network, count, lifetime_ms=2_500)
        assert bool(mesh(network).muting.muted) is is_muted


@pytest.mark.parametrize("use_links", UseLinks)
def test_values_that_are_too_long_for_a_datagram_take_the_links_again(use_links):
    network, crowd = once(use_links), Random(0).randbytes(9_000)
    for payload in (crowd, b"few") * 10:
        network.publish("a", "t", payload, lifetime_ms=2_500)
        network.run(100)
    assert network.payloads("c").count(crowd) >= 9


def test_values_replace_most_subscription_renewals_and_their_answers():
    network = once()
    network.datagrams.clear()
    scan(network, 30, lifetime_ms=2_500)
    senders = [name for name, _ in network.datagrams]
    assert (senders.count("a"), senders.count("c")) == (30, 2)


def test_frequent_polls_repeat_an_unanswered_interest_about_ten_times_a_second():
    network = row(is_cut=True)
    receiver = mesh(network).datagram_receiver
    polls_ns = [network.now_ns + at_ms * MS for at_ms in range(1_000, 2_000, 5)]
    assert 10 <= sum(len(receiver.due_interests(at_ns)) for at_ns in polls_ns) <= 14


def test_origin_is_heard_until_it_falls_silent_or_its_channel_is_removed():
    network = row(is_cut=True)
    receiver = mesh(network).datagram_receiver
    scan(network, 2)
    assert (receiver.hears("a", network.now_ns), receiver.hears("b", network.now_ns)) == (
        True,
        False,
    )
    assert not receiver.hears("a", network.now_ns + SILENT_MS * MS)
    receiver.remove("a")
    scan(network, 2)
    assert not receiver.hears("a", network.now_ns)
    assert (len(network.payloads("c")), receiver.refused) == (2, 0)

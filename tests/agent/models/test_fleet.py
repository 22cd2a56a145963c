"""Devices that fetch from each other on virtual time: completeness, copies from the publisher, and bad neighbours."""

import hashlib
from functools import cache
from itertools import combinations, pairwise
from random import Random
from types import SimpleNamespace

import pytest

from flockmq_agent.models.file_digests import digests_of
from flockmq_agent.models.limits import MODEL_BYTES_MAX, PATIENCE_FIRST_NS
from flockmq_agent.models.transfer import pull
from tests.agent.models.virtual_fleet import MS, Decliner, Liar, S, Silent, TransferFleet

MODEL = Random(1).randbytes(4_000_000)
CONTENT = digests_of(MODEL)
SMALL = Random(2).randbytes(700_001)
MB = 1_000_000
DIGESTS = cache(hashlib.sha256)
NAMES = [f"d{number}" for number in range(10)]
RING = [*pairwise(NAMES), (NAMES[0], NAMES[-1])]
NEAR = [(NAMES[i], NAMES[(i + step) % 10]) for i in range(10) for step in (1, 2, 3)]
FULL = list(combinations(NAMES, 2))


@pytest.fixture(autouse=True)
def quick_digests(monkeypatch):
    """Digest each chunk once, not on every simulated device."""
    monkeypatch.setattr(pull, "hashlib", SimpleNamespace(sha256=DIGESTS))


def fleet(edges, names=NAMES, *, data=MODEL, bandwidth=10 * MB, **options):
    """Create a fleet in which only the first device has the file."""
    content = CONTENT if data is MODEL else digests_of(data)
    fleet = TransferFleet(content, data, [], edges, bandwidth=bandwidth, **options)
    fleet.boot(names[0], fleet.everything())
    for name in names[1:]:
        fleet.boot(name)
    return fleet


def all_whole(fleet):
    return lambda: all(device.puller.whole for device in fleet.devices.values())


def run(fleet):
    """Run until all are complete, and return the seconds that each needed."""
    fleet.run(all_whole(fleet))
    return {name: device.whole_ns / S for name, device in fleet.devices.items()}


def counted(fleet, what):
    return sum(getattr(d.puller.statistics(fleet.now_ns), what) for d in fleet.devices.values())


@pytest.mark.slow
@pytest.mark.long_cases(keep_every=3)
@pytest.mark.parametrize(
    ("edges", "options"),
    [
        (RING, {}),
        (NEAR, {}),
        (FULL, {}),
        (FULL, {"latency_ms": 20}),
        (FULL, {"uplink": dict.fromkeys(NAMES, 10 * MB)}),
        (FULL, {"uplink": dict.fromkeys(NAMES, 10 * MB) | {"d0": 2 * MB}}),
        (FULL, {"bandwidth": {"*": 2 * MB} | {("d0", name): 50 * MB for name in NAMES}}),
        (NEAR, {"uplink": dict.fromkeys(NAMES, 500_000)}),
    ],
    ids=["ring", "near", "full", "far", "uplinks", "slow-first", "fast-first", "radio"],
)
def test_ten_devices_complete_with_at_most_three_copies_from_the_first(edges, options):
    flock = fleet(edges, **options)
    run(flock)
    assert flock.devices["d0"].uploaded <= 3 * CONTENT.count
    assert counted(flock, "twice") == counted(flock, "late") == counted(flock, "wrong") == 0
    assert all(d.fetched == CONTENT.count for d in list(flock.devices.values())[1:])


@pytest.mark.slow_cases
@pytest.mark.parametrize("bandwidth", [100 * MB, 2 * MB, 200_000], ids=["wire", "wifi", "radio"])
def test_chain_of_devices_works_as_a_pipeline(bandwidth):
    hop = run(fleet([("d0", "d1")], NAMES[:2], bandwidth=bandwidth))["d1"]
    chain = run(fleet(list(pairwise(NAMES[:5])), NAMES[:5], bandwidth=bandwidth))
    assert chain["d4"] <= 1.5 * hop


def test_fetch_is_rate_limited_on_a_fast_link_and_uses_all_of_a_slow_one():
    fast = run(fleet([("d0", "d1")], NAMES[:2], bandwidth=1_000 * MB))["d1"]
    assert 0.3 <= fast <= 1.0
    slow = run(fleet([("d0", "d1")], NAMES[:2], bandwidth=1 * MB, latency_ms=20))["d1"]
    assert slow <= 4 * 1.2


def test_long_path_is_not_taken_for_a_queue():
    assert run(fleet([("d0", "d1")], NAMES[:2], bandwidth=2 * MB, latency_ms=150))["d1"] <= 7


@pytest.mark.parametrize("latency_ms", [1, 150])
def test_slow_path_gets_few_chunks_at_a_time_so_that_no_queue_grows(latency_ms):
    flock = fleet([("d0", "d1")], NAMES[:2], data=SMALL, bandwidth=100_000, latency_ms=latency_ms)
    puller, chunks = flock.devices["d1"].puller, range(flock.content.count)

    def is_whole():
        assert sum(puller.is_awaiting("d0", index) for index in chunks) <= 2
        return puller.whole

    flock.run(is_whole)


@pytest.mark.slow
def test_largest_model_is_fetched_in_20_s():
    data = bytes(MODEL_BYTES_MAX)
    assert run(fleet([("d0", "d1")], NAMES[:2], data=data, bandwidth=100 * MB))["d1"] <= 21


@pytest.mark.slow
@pytest.mark.parametrize("edges", [RING, FULL], ids=["ring", "full"])
@pytest.mark.parametrize("killed", ["d1", "d5"])
def test_device_restarted_half_way_fetches_no_chunk_twice(edges, killed):
    flock = fleet(edges)
    flock.run(lambda: flock.devices[killed].fetched >= CONTENT.count // 2)
    dead = flock.kill(killed)
    begun_ns = flock.now_ns
    flock.run(lambda: flock.now_ns > begun_ns + 300 * MS)
    reborn = flock.boot(killed, have=dead.puller.have)
    run(flock)
    assert dead.fetched + reborn.fetched == CONTENT.count
    assert counted(flock, "twice") == 0


@pytest.mark.slow
def test_publisher_may_stop_once_the_others_have_all_chunks_together():
    flock = fleet(FULL)

    def copied():
        union = 0
        for name in NAMES[1:]:
            union |= flock.devices[name].puller.have
        return union == flock.everything()

    flock.run(copied)
    assert not all(flock.devices[name].puller.whole for name in NAMES[1:])
    flock.kill("d0")
    run(flock)


@pytest.mark.slow_cases
@pytest.mark.parametrize("kind", [Liar, Silent, Decliner])
@pytest.mark.parametrize("names", [NAMES[:3], NAMES], ids=["three", "ten"])
def test_dishonest_neighbour_is_avoided_and_causes_little_delay(kind, names):
    honest = run(fleet(list(combinations(names, 2)), names, data=SMALL))
    flock = fleet(list(combinations(names, 2)), names[:-1], data=SMALL)
    flock.boot(names[-1], flock.everything(), kind)
    whole = run(flock)
    # One timeout of a neighbour with unknown speed, and the time to request its chunks again.
    silence_s = PATIENCE_FIRST_NS / 1e9 if kind is Silent else 0.0
    assert max(whole.values()) <= max(honest.values()) + silence_s + 0.5
    if kind is Liar:
        assert counted(flock, "wrong") >= 1
        for name in names[1:-1]:
            statistics = flock.devices[name].puller.statistics(flock.now_ns)
            assert statistics.avoided == (names[-1],) * statistics.wrong


def test_neighbour_that_sent_wrong_bytes_stays_avoided_after_reconnecting():
    flock = fleet([("d0", "d1"), ("d1", "d2")], ["d0", "d1"], data=SMALL, bandwidth=20_000)
    flock.boot("d2", flock.everything(), Liar)
    puller = flock.devices["d1"].puller
    flock.run(lambda: puller.statistics(flock.now_ns).wrong == 1)
    puller.link_down("d2", flock.now_ns)
    puller.link_up("d2", flock.now_ns)
    run(flock)
    assert puller.statistics(flock.now_ns).wrong == 1


def test_slow_neighbour_does_not_delay_the_fetch():
    speeds = {"*": 10 * MB, ("d2", "d1"): 30_000}
    flock = fleet([("d0", "d1"), ("d1", "d2")], ["d0", "d1"], bandwidth=speeds)
    flock.boot("d2", flock.everything())
    assert run(flock)["d1"] <= 4


def test_device_without_a_source_waits_until_there_is_one():
    flock = fleet([("d1", "d2")], ["d1"], data=SMALL)
    flock.kill("d1")
    waiting = flock.boot("d2")
    flock.run(lambda: flock.now_ns > 30 * S)
    assert waiting.puller.have == 0
    flock.boot("d1", flock.everything())
    run(flock)

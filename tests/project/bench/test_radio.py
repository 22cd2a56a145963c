"""The benchmark over an emulated radio."""

import pytest

from bench.benchmarks import radio
from bench.common.processes import BenchFailed, program
from bench.radio import namespaces
from bench.radio.air import FRAME_BYTES, Channel
from bench.radio.scores import Command, is_impossible, score


def test_channel_queues_frames_at_its_rate_and_drops_the_rest():
    channel = Channel(0)
    channel.mbit_s = 2
    arrivals = [channel.arrival_s(FRAME_BYTES, 0) for _ in range(300)]
    assert arrivals[:256] == sorted(arrivals[:256])
    assert arrivals[255] == pytest.approx(1.55, abs=0.01)
    assert set(arrivals[257:]) == {None}


def test_channel_loses_frames_at_random_and_in_outages():
    channel = Channel(0)
    channel.loss, channel.outages = 0.1, [(1_000, 1_100)]
    arrivals = [channel.arrival_s(100, second) for second in range(1_100)]
    assert 70 < arrivals[:1_000].count(None) < 130
    assert set(arrivals[1_000:]) == {None}


def test_late_scan_is_unsafe_and_no_recovery_while_the_fallback_is_safe():
    commands = [Command(0, 0), Command(0.5, None), Command(1.1, 0.1), Command(1.4, 1.3)]
    assert score(commands, 0, 1.5, [(0.1, 1)]) == pytest.approx((1_285, 300, 600, 400), abs=2)


def test_command_cannot_name_a_scan_of_the_future_or_of_the_present_outage():
    possible = [Command(1.2, 0.9), Command(1.5, None), Command(2.1, 1.5)]
    impossible = [Command(0.5, 0.6), Command(1.2, 1.1)]
    assert [each for each in possible + impossible if is_impossible(each, [(1, 2)])] == impossible


async def test_benchmark_says_what_it_needs(monkeypatch):
    monkeypatch.setattr(namespaces, "program", lambda _: None)
    with pytest.raises(BenchFailed, match="apt install iproute2"):
        await radio.run(quick=True)


@pytest.mark.long
@pytest.mark.slow  # starts two devices and a broker
@pytest.mark.skipif(program("mosquitto") is None, reason="needs mosquitto")
async def test_roam_stops_the_robots_of_flockmq_and_of_the_hand_written_program():
    if reason := namespaces.missing():
        pytest.skip(reason)
    result = await radio.run(quick=True, only=["flockmq", "mosquitto"])
    for name in ("flockmq", "mosquitto"):
        assert result.systems[name]["roam_fallback_ms"] > 0
    assert not [each for each in result.problems if "cannot have had" in each]

"""The benchmarks of one device in a warehouse."""

import pytest

from bench.benchmarks import board, warehouse
from bench.common.processes import BenchFailed
from bench.warehouse.airtime import robots_that_fit
from bench.warehouse.bytecodes import BytecodeCounter
from bench.warehouse.motor import Motor
from bench.warehouse.packets import Packet, PacketLog
from bench.warehouse.stand_ins import probe_m
from flockmq_agent.fleet.interest.footprints import Box

MS = 10**6


@pytest.mark.slow
@pytest.mark.parametrize("row", ["robot", "robot-4", "camera-9999", "forklift-25", "disk-5"])
async def test_unknown_row_is_refused_before_anything_is_measured(row):
    with pytest.raises(BenchFailed, match=f"no row {row};"):
        await warehouse.run(only=["robot-5", row])


def test_neither_an_old_command_nor_a_fallback_answers_a_report():
    motor, window = Motor(), range(200 * MS)
    motor.commands = [
        (0, probe_m(0)),
        (101 * MS, probe_m(0)),
        (102 * MS, 0),
        (109 * MS, probe_m(1)),
    ]
    row = motor.answers([0, 100 * MS], window)
    assert (row["p99_ms"], row["gap_ms"], row["unanswered"]) == (9, 109, 0)
    assert motor.fallback_ms(window, 0) == 7


def test_bytecodes_grow_with_the_work_and_leave_out_the_caller():
    def count(times):
        with (counter := BytecodeCounter()):
            for _ in range(times):
                Box(0, 0, 1, 1).widened(1)
        return counter.by_cause()

    assert list(count(1)) == ["interest"]
    assert count(3).total() == 3 * count(1).total() > 0


def test_datagram_above_the_mtu_counts_as_two_packets():
    log = PacketLog()
    log.is_on = True
    log.note_datagram(2_000, is_in=True)
    rates = log.rates(1)
    assert (rates["packets_in_s"], rates["in_kb_s"], rates["packets_out_s"]) == (2, 2.056, 0)


def test_packets_that_wait_together_share_their_airtime():
    def fit(times_s, *, is_tcp=False):
        return robots_that_fit([Packet(at, "a", True, is_tcp, 400, "") for at in times_s], 1)

    apart, in_pairs = [n / 100 for n in range(100)], [n // 2 / 50 for n in range(100)]
    assert fit(apart) == pytest.approx(0.5 / (100 * 244e-6), rel=0.05)
    assert fit(apart, is_tcp=True) < 0.8 * fit(apart) < 0.6 * fit(in_pairs)


@pytest.mark.long
async def test_counts_among_stand_ins_repeat_exactly():
    first, second = [await warehouse.run(quick=True) for _ in range(2)]
    row = first.systems["robot-11"]
    assert not first.problems
    assert row["packets out: reports in datagrams"] > 0, "somebody wants the robot's reports"
    for figure in ("k_bytecodes_s", "packets_in_s", "packets_out_s"):
        assert row[figure] == second.systems["robot-11"][figure] > 0


@pytest.mark.long
async def test_board_times_a_robot_among_whole_devices():
    result = await board.run(quick=True)
    assert result.systems["robot-5"]["cpu_percent"] > 0
    assert "observers_carried" in result.ratios


@pytest.mark.slow
@pytest.mark.parametrize("row", ["scan-model", "scan-curve"])
async def test_each_scan_passes_a_relay_and_causes_one_command(row):
    result = await warehouse.run(only=[row])
    assert all(result.systems[row][f"{role}_bytecodes"] for role in ("camera", "relay", "robot"))

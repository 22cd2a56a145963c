"""When a robot's model decides: once for each pose, and between poses only if they are rare."""

import pytest

from flockmq_agent.world.evidence.floor_basis import FloorBasis
from flockmq_agent.world.evidence.floor_schedule import FloorSchedule
from flockmq_agent.world.floor.own_pose import OwnPose
from flockmq_agent.world.reducer import World

MS = 1_000_000
START_MS, END_MS = 2_000, 5_000
"""The time in which decisions are counted. Poses begin earlier, so that their period is known."""


def decisions_ms(poses_ms, *, changes_ms=(), scans_ms=(), speed_mps=0.0, has_commands=False):
    """Return the times of the decisions, in steps of 10 ms."""
    world, decided_ms = World("home", "r1"), []
    schedule, state = FloorSchedule(world), world.floor_state
    schedule.has_commands = has_commands
    for now_ms in range(0, END_MS, 10):
        now_ns = now_ms * MS
        if has_pose := now_ms in poses_ms:
            pose, own = (speed_mps * now_ms / 1e3, 0.0, 0.0), state.own_pose
            own = own.followed_by(now_ns, pose) if own else OwnPose("map", now_ns, pose)
            state.set_own_pose(own._replace(velocity_mps=(speed_mps, 0.0)))
            schedule.note_pose(now_ns)
        if now_ms in changes_ms:
            schedule.changes.on_change(None)
        schedule.changes.has_scan = now_ms in scans_ms
        if has_pose or schedule.decides_after_messages(now_ns) or now_ns >= schedule.due_ns:
            schedule.decided(FloorBasis({}, "r1", state.own_pose, now_ns))
            decided_ms.append(now_ms)
    return [each for each in decided_ms if each >= START_MS]


def every(period_ms, from_ms=0):
    return list(range(from_ms, END_MS, period_ms))


@pytest.mark.parametrize("period_ms", [20, 50, 100, 200, 500])
def test_moving_robot_decides_once_for_each_pose(period_ms):
    assert decisions_ms(every(period_ms), speed_mps=1) == every(period_ms, START_MS)


def test_changes_and_scans_wait_for_frequent_poses():
    decided_ms = decisions_ms(every(100), changes_ms=every(70), scans_ms=every(30))
    assert decided_ms == every(100, START_MS)


def test_late_pose_causes_no_additional_decision():
    poses_ms = [2_540 if each == 2_500 else each for each in every(100)]
    assert decisions_ms(poses_ms, changes_ms=[2_410, 2_520]) == poses_ms[20:]


def test_standing_robot_with_rare_poses_decides_at_once_on_a_change():
    assert decisions_ms(every(1_000), changes_ms=[2_330]) == [2_000, 2_330, 3_000, 4_000]


def test_robot_with_rare_poses_decides_on_scans():
    assert {*every(100, 2_110)[:5]} <= {*decisions_ms(every(1_000), scans_ms=every(100, 10))}


def test_robot_that_moves_with_rare_poses_decides_between_them():
    assert len(decisions_ms(every(1_000), speed_mps=1)) >= 27


def test_change_decides_although_the_awaited_pose_never_comes_and_the_timer_takes_over():
    decided_ms = decisions_ms(range(0, 2_001, 100), changes_ms=[2_010])
    assert decided_ms[:4] == [2_000, 2_160, 2_260, 2_360]


def test_commands_wait_for_no_pose():
    assert 2_010 in decisions_ms(every(100), changes_ms=[2_010], has_commands=True)
    assert decisions_ms(every(500), has_commands=True)[:4] == [2_000, 2_120, 2_220, 2_320]

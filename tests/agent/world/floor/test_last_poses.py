"""Devices agree on the last poses of lost robots, in whichever order the replicas arrive."""

from itertools import permutations

import pytest
from msgspec.structs import replace

from flockmq_agent.contract.messages import PayloadInvalid, decode, encode
from flockmq_agent.contract.payloads.floor import (
    CLOCK_MAX,
    LAST_POSES_MAX,
    MISSED_BY_MAX,
    NO_STAMP,
    FloorLayout,
    LastPose,
    TrackReport,
)
from flockmq_agent.world.floor.last_poses import LastPoses
from tests.agent.world.floor_messages import thing


def pose(x_m, stamp, **fields):
    return LastPose("r3", "map", thing(1, x_m, 0, kind="rover"), stamp, **fields)


def hear(poses, x_m, stamp):
    poses.on_pose("r3", TrackReport("map", 2_000, 200, (pose(x_m, stamp).track,)), stamp)


def place(poses):
    return [each.track.position[0] for each in poses.lost()]


@pytest.fixture
def poses():
    return LastPoses("r1", lambda _: None)


@pytest.mark.parametrize(
    ("replicas", "expected"),
    [
        ([pose(1, (1, 5)), pose(2, (1, 9)), pose(1, (1, 5), has_ended=True)], [2]),
        ([pose(1, (1, 5)), pose(2, (1, 9)), pose(2, (1, 9), has_ended=True)], []),
        ([pose(1, (1, 10**17), has_ended=True), pose(2, (2, 3))], [2]),  # its clock was set back
    ],
)
def test_newest_pose_wins_and_an_end_outranks_only_earlier_ones(replicas, expected):
    for order in permutations(replicas):
        poses = LastPoses("r1", lambda _: None)
        for number, replica in enumerate(order):
            poses.set_replica(f"d{number}", [replica])
        assert (place(poses), poses.own_replica()) == (expected, [])


def test_gap_that_nobody_has_shared_leaves_nothing_to_share(poses):
    hear(poses, 1, (1, 5))
    poses.on_silence("r3", ())
    assert poses.own_replica() == [pose(1, (1, 5))]
    hear(poses, 2, (1, 6))
    assert poses.own_replica() == []


def test_pose_that_has_not_expired_here_ends_only_earlier_ones(poses):
    hear(poses, 1, (1, 8))
    poses.set_replica("r2", [pose(0, (1, 5))])
    assert poses.own_replica() == [pose(0, (1, 5), has_ended=True)]
    poses.set_replica("r4", [pose(2, (1, 9))])
    poses.on_silence("r3", ())
    assert (place(poses), poses.own_replica()) == ([2], [])


@pytest.mark.parametrize("stamp", [(7, 100), (2**32 - 1, CLOCK_MAX)])
def test_later_pose_counts_although_its_stamp_is_lower(poses, stamp):
    poses.set_replica("r2", [pose(1, stamp, has_ended=True)])
    hear(poses, 2, (1, 5))
    poses.on_silence("r3", ())
    assert place(poses) == [2]


@pytest.mark.parametrize(
    ("shared", "expected"),
    [
        (pose(1, (1, 5), has_ended=True), []),
        (pose(4, (1, 5), has_ended=True), [1]),
        (pose(4, (1, 5)), [4]),
    ],
)
def test_stored_pose_without_a_stamp_outlasts_only_an_end_elsewhere(poses, shared, expected):
    poses.witness(pose(1, NO_STAMP))
    poses.set_replica("r2", [shared])
    assert place(poses) == expected


def test_largest_replica_is_a_valid_payload_and_a_malformed_one_is_not():
    missed_by = tuple(f"{'d' * 31}{n}/{'s' * 32}" for n in range(MISSED_BY_MAX))
    largest = replace(pose(-12345.67, (2**32 - 1, CLOCK_MAX), missed_by=missed_by), robot="r" * 32)
    layout = FloorLayout("map", last_poses=(replace(largest, frame="f" * 32),) * LAST_POSES_MAX)
    assert decode("floor", encode(layout)) == layout
    with pytest.raises(PayloadInvalid):
        decode("floor", b'{"frame": "map", "last_poses": [{"robot": "r3", "stamp": [1, -1]}]}')

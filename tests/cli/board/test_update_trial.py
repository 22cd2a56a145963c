"""An update passes its trial only if the rover's heartbeats and results come again."""

import msgspec
import pytest

from flockmq.cli.board.update_trial import (
    SignsOfWork,
    UpdateTrial,
    signs_in,
    wait_for_signs,
)
from flockmq_agent.core.reports.activity import Activity, LastHeartbeat

WORKING = SignsOfWork(("pump",), has_results=True)


def activity(now_s, results_s=(), timeout_s=5, **heard_s):
    heartbeats = {
        name: LastHeartbeat(at_s, timeout_s, now_s - at_s > timeout_s)
        for name, at_s in heard_s.items()
    }
    return Activity(now_s, heartbeats, results_s, "inputs.tnak is unknown")


def missing_after(before, *records):
    trial = UpdateTrial(before, start_s=60, now_s=0)
    return [trial.what_is_missing(record) for record in records][-1]


def test_lost_agents_and_rare_results_are_not_required():
    assert signs_in(activity(100, (98, 99), pump=99, retired=10)) == WORKING
    assert signs_in(activity(100, (10, 99))) == SignsOfWork()
    assert not missing_after(SignsOfWork(), activity(1))


def test_agent_may_be_renamed():
    assert not missing_after(WORKING, activity(1, valve=1), activity(2, (1, 2), valve=2))


def test_single_heartbeat_is_not_enough():
    assert "pump" in missing_after(WORKING, activity(1, pump=1), activity(2, (1, 2), pump=1))


def test_another_program_does_not_stand_in_for_the_agent():
    before = SignsOfWork(("camera", "pump"))
    assert "from pump" in missing_after(before, activity(1, camera=1), activity(2, camera=2))


@pytest.mark.parametrize("results_s", [(), (1,), (-2, -1)])
def test_results_must_go_on_or_the_reason_is_given(results_s):
    assert "tnak" in missing_after(WORKING, activity(1, pump=1), activity(2, results_s, pump=2))


def test_withheld_results_count():
    stopped = msgspec.structs.replace(activity(2, (1, 2), pump=2), is_withheld=True)
    assert not missing_after(WORKING, activity(1, pump=1), stopped)
    assert "tnak" in missing_after(signs_in(stopped), activity(1, pump=1), activity(2, pump=2))


def test_withheld_results_that_the_last_release_has_recorded_must_go_on():
    before = msgspec.json.decode(b'{"has_withheld_results": true}', type=SignsOfWork)
    assert "tnak" in missing_after(before, activity(1, pump=1), activity(2, pump=2))


def test_trial_waits_for_the_second_heartbeat_of_a_slow_agent():
    trial = UpdateTrial(WORKING, start_s=60, now_s=0)
    trial.what_is_missing(activity(1, timeout_s=300, pump=1))
    assert trial.deadline_s == 301


@pytest.mark.virtual_time
async def test_device_that_has_ended_fails_the_trial(tmp_path):
    assert await wait_for_signs(WORKING, 60, tmp_path / "none") == "the device is not running"

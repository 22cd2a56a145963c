"""Devices spread their trials after a slow fetch, and lose no time after a quick one."""

from types import SimpleNamespace

import pytest

from flockmq.models.publishing.rollback import AT_ONCE
from flockmq_agent.models.manifest import RolloutPolicy
from flockmq_agent.models.rollout import trial_runner


@pytest.mark.parametrize(
    ("rollout", "waited_s", "longest_s"),
    [
        (RolloutPolicy(), 0.9, 0),
        (RolloutPolicy(), 1, 0.25),
        (RolloutPolicy(), 600, 0.9),
        (AT_ONCE, 600, 0),
    ],
)
def test_delay_grows_with_the_wait_except_in_a_rollback(rollout, waited_s, longest_s, monkeypatch):
    monkeypatch.setattr(trial_runner, "SystemRandom", lambda: SimpleNamespace(uniform=max))
    assert trial_runner.trial_delay_s(rollout, waited_s) == longest_s

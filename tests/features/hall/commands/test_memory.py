"""What one decision passes on to the next, for made-up results on an empty floor."""

import pytest

from flockmq.features.hall.decision.decide import Memory, Result, decide
from flockmq.features.hall.decision.settings import Settings
from flockmq_agent.world.evidence.deadline import NamedSources
from flockmq_agent.world.evidence.floor_basis import FloorBasis

SETTINGS = Settings(fallback=0.2, age_ns=500_000_000, safe="low", low=0, high=1.5)


class Decisions:
    def __init__(self, *, has_floor_inputs):
        self.memory, self._has_floor_inputs = Memory.at_start(SETTINGS, 0), has_floor_inputs

    def value(self, at_s, result, lacks=""):
        now_ns = round(at_s * 1e9)
        result = Result(result, now_ns, now_ns, self._has_floor_inputs, lacks)
        basis = FloorBasis({}, "robot", None, now_ns)
        decision = decide(SETTINGS, self.memory, basis, NamedSources(), result, now_ns)
        self.memory = decision.memory
        assert not decision.lacking
        return decision.value


@pytest.mark.parametrize(("has_floor_inputs", "value"), [(True, 0.2), (False, 0)])
def test_only_a_result_of_the_floor_ends_a_stop_while_evidence_is_missing(has_floor_inputs, value):
    decisions = Decisions(has_floor_inputs=has_floor_inputs)
    assert decisions.value(1, 1.5) == 1.5
    assert decisions.value(2, 0, "an input") == 0
    assert decisions.value(3, 1.5, "an input") == value


def test_release_ends_the_starting_state_even_if_no_result_had_its_evidence():
    decisions = Decisions(has_floor_inputs=True)
    assert decisions.value(1, 1.5, "an input") == 0
    decisions.memory = decisions.memory.released(SETTINGS, 2 * 10**9)
    assert not decisions.memory.is_starting
    assert decisions.value(3, 1.5, "an input") == 0.2


@pytest.mark.parametrize(("lapses_s", "value"), [((2, 5, 6.9), 0.2), ((2, 5, 7.1), 1.5)])
def test_only_three_lapses_within_five_seconds_delay_the_next_result(lapses_s, value):
    decisions = Decisions(has_floor_inputs=True)
    for at_s in lapses_s:
        assert decisions.value(at_s - 0.5, 1.5) == 1.5
        assert decisions.value(at_s, None, "a failure") == 0.2
    assert decisions.value(lapses_s[-1] + 0.1, 1.5) == value

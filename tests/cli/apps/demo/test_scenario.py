"""The time line of faults, and the fleet's links."""

import pytest

from flockmq.cli.apps.city.plan import CUT_OFF, DEVICES, KILLED, LINKS, WATCHED
from flockmq.cli.apps.demo.scenario import ScenarioAction, ScenarioStep, timeline


def test_steps_of_a_run_of_30_s():
    assert timeline(30, calm=False) == (
        ScenarioStep(10, ScenarioAction.KILL),
        ScenarioStep(13, ScenarioAction.START_AGAIN),
        ScenarioStep(15, ScenarioAction.NEW_MODEL),
        ScenarioStep(20, ScenarioAction.CUT),
        ScenarioStep(23, ScenarioAction.HEAL),
    )


def test_calm_run_has_no_steps():
    assert timeline(30, calm=True) == ()


@pytest.mark.parametrize("seconds", [1, 6, 9, 12, 18, 60, 3600])
def test_faults_never_overlap_and_end_before_the_run(seconds):
    steps = {step.act: step.at_s for step in timeline(seconds, calm=False)}
    assert set(steps) == set(ScenarioAction)
    assert (
        steps[ScenarioAction.KILL]
        < steps[ScenarioAction.START_AGAIN]
        < steps[ScenarioAction.CUT]
        < steps[ScenarioAction.HEAL]
        < seconds
    )
    assert steps[ScenarioAction.HEAL] - steps[ScenarioAction.CUT] == pytest.approx(
        min(3, seconds / 6)
    )
    assert steps[ScenarioAction.NEW_MODEL] == seconds / 2


def connected(devices, links):
    reached = {next(iter(devices))}
    for _ in devices:
        for a, b in links:
            if {a, b} <= devices and {a, b} & reached:
                reached |= {a, b}
    return reached == devices


def test_both_sides_of_the_cut_and_the_fleet_without_the_killed_device_are_connected():
    everybody = set(DEVICES)
    assert connected(everybody, LINKS)
    assert connected(set(CUT_OFF), LINKS)
    assert connected(everybody - CUT_OFF, LINKS)
    assert connected(everybody - {KILLED}, LINKS)
    assert WATCHED != KILLED


def test_links_form_a_ring_with_one_chord():
    assert len(LINKS) == len(DEVICES) + 1
    *ring, chord = LINKS
    assert all(sum(device in link for link in ring) == 2 for device in DEVICES)
    assert frozenset(chord) not in {frozenset(link) for link in ring}

"""Which problems count, for how long, and in which order."""

from flockmq_agent.contract.payloads.problem import FAILING, NOTE
from flockmq_agent.core.problems.finding import ProblemFinding
from flockmq_agent.core.problems.problem_list import RECENT_S, ProblemList


def names(problems):
    return [each.what for each in problems]


def test_worst_is_first():
    found = [
        ProblemFinding("a", "note", level=NOTE),
        ProblemFinding("b", "bad"),
        ProblemFinding("c", "failing", level=FAILING),
    ]
    assert names(ProblemList().update(found, 0)) == ["failing", "bad", "note"]
    later = [ProblemFinding("d", "of a later release", level="odd"), *found]
    assert names(ProblemList().update(later, 0))[-1] == "of a later release"


def test_many_alerts_of_one_rule_keep_out_no_other_problem():
    phones = [
        ProblemFinding("alert", "near", about=f"near/phone-{number}") for number in range(200)
    ]
    others = [
        ProblemFinding("alert", "warm", about="warm/freezer"),
        ProblemFinding("table", "full", level=NOTE),
    ]
    found = names(ProblemList().update(phones + others, 0))
    assert (len(found), found.index("warm"), found[-1]) == (100, 8, "full")


def test_what_passes_by_itself_is_no_problem():
    problems, away = ProblemList(), ProblemFinding("link", "away", after_s=10)
    assert not problems.update([away], 0)
    assert not problems.update([], 5)
    assert not problems.update([away], 11)
    (found,) = problems.update([away], 21)
    assert found.for_s == 10


def test_event_is_a_problem_until_it_has_not_happened_for_a_while():
    problems = ProblemList()
    assert names(problems.update([ProblemFinding("login", "refused", times=1)], 0))
    assert not problems.update([ProblemFinding("login", "refused", times=1)], RECENT_S)
    (again,) = problems.update([ProblemFinding("login", "refused", times=2)], RECENT_S + 1)
    assert again.for_s == 0


def test_device_that_others_report_too_is_one_problem_with_its_reason():
    lost = ProblemFinding("device", "is lost", device="b")
    refused = ProblemFinding(
        "device", "has not been heard from yet", "connection refused", device="b"
    )
    (found,) = ProblemList().update([lost, refused], 0)
    assert (found.what, found.why) == ("is lost", "connection refused")
    ends = [
        ProblemFinding("link", "slow", device="a", about="b"),
        ProblemFinding("link", "slow", device="b", about="a"),
    ]
    assert len(ProblemList().update(ends, 0)) == 1


def test_many_lost_devices_are_one_problem_whoever_reports_them():
    lost = [ProblemFinding("device", "is lost", device=f"d-{at}", for_s=at) for at in range(10)]
    refused = [each._replace(what="has not been heard from yet", why="refused") for each in lost]
    alert, odd = ProblemFinding("alert", "gas"), ProblemFinding("rule", "odd")
    found = ProblemList().update([alert, *lost, odd, *refused], 100)
    assert names(found) == ["gas", "10 devices are lost", "odd"]
    assert found[1].why.endswith("d-7 and 2 more")
    assert found[1].for_s == 6
    assert len(ProblemList().update(lost[:3], 100)) == 3

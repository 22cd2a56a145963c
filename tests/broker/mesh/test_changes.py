"""The changes of turns that could not be stored are merged, so that one later commit has the effect of all."""

import pytest

from flockmq_broker.mesh import events
from flockmq_broker.mesh.events import MeshChanges, OwnBundle

NEWER_WINS = "incarnation", "clock_bound", "clock_run", "skips", "returned"
BY_KEY = (
    "heard", "passed", "holes", "tallies", "shortfalls", "retained", "large", "proofs", "activity", "forks",
    "certificates", "write_times", "own_expiries", "newest_events",
)  # fmt: skip


def merged(*turns):
    changes = MeshChanges()
    for each in turns:
        changes.merge(MeshChanges(**each))
    return changes


def own(lane, sequence):
    return OwnBundle(lane, (1, sequence), b"h", b"")


@pytest.mark.parametrize(
    ("field", "older", "newer", "both"),
    [
        *((each, 1, 2, 2) for each in NEWER_WINS),
        *((each, {"a": 1, "b": 1}, {"b": 2}, {"a": 1, "b": 2}) for each in BY_KEY),
        *((each, [1], [2], [1, 2]) for each in ("own", "relayed", "wills", "graves")),
        ("is_linked", True, False, True),
        ("postponed", 5, -2, 3),
        ("own_held", {1: (1, 5), 3: (1, 1)}, {1: (1, 4), 3: (1, 2)}, {1: (1, 5), 3: (1, 2)}),
    ],
)
def test_merged_field_combines_two_turns_and_survives_an_empty_turn(field, older, newer, both):
    assert merged({field: older}, {field: newer}, {}) == MeshChanges(**{field: both})


def test_new_value_ends_the_proof_expiry_and_large_payload_of_the_old_one():
    fields = "retained", "large", "proofs", "retained_expiries"
    older = {each: {"a": 1, "b": 1} for each in fields}
    rest = {each: {"b": 1} for each in fields} | {"retained": {"a": None, "b": 1}}
    assert merged(older, {"retained": {"a": None}}) == MeshChanges(**rest)
    changes = merged(older)
    changes.retain("a", None)
    assert changes == MeshChanges(**rest)


def test_step_of_the_clock_moves_only_the_expiries_from_before_it():
    changes = merged(
        {"retained": {"a": 1}, "retained_expiries": {"a": 100}},
        {"retained": {"b": 1}, "retained_expiries": {"b": 100}, "postponed": 7},
    )
    assert changes.retained_expiries == {"a": 107, "b": 100}


def test_departed_origin_loses_its_rows_but_not_those_from_after_its_return():
    by_stream = {each: {("x", 5): 1, ("y", 5): 1} for each in ("passed", "tallies", "forks")}
    by_origin = {each: {"x": 1, "y": 1} for each in ("heard", "activity")}
    changes = merged(
        by_stream | by_origin | {"departed": ["w"], "forgotten": 1},
        {"departed": ["x"], "forgotten": 2, "passed": {("x", 3): 2}},
    )
    assert (changes.departed, changes.forgotten) == (["w", "x"], 2)
    assert changes.passed == {("y", 5): 1, ("x", 3): 2}
    assert changes.tallies == changes.forks == {("y", 5): 1}
    assert changes.heard == changes.activity == {"y": 1}


def test_own_bundles_go_once_a_neighbour_holds_them_or_they_are_replaced():
    older = {"own": [own(5, 1), own(5, 2), own(3, 1)]}
    assert merged(older, {"own_held": {5: (1, 1)}}).own == [own(5, 2), own(3, 1)]
    replacement = {"own": [own(5, 9)], "own_replaced": True}
    assert merged(older, replacement, {}) == MeshChanges(**replacement)


@pytest.mark.parametrize("field", ["own", "relayed", "graves"])
def test_lists_keep_their_newest_entries(monkeypatch, field):
    for limit in "LOG_BUNDLES_MAX", "COMPACTED_TOMBSTONES_MAX":
        monkeypatch.setattr(events, limit, 3)
    assert getattr(merged({field: [1, 2]}, {field: [3, 4]}), field) == [2, 3, 4]

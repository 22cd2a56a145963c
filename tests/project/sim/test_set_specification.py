"""The checker's specification of an observed-remove set."""

import pytest

from sim.lives.agents import SetOperation, allowed_presence


def operation(witness, verb, *seen):
    observed = frozenset({"dig", *seen})
    return SetOperation("dig", witness, verb == "add", observed, observed | {witness})


@pytest.mark.parametrize(
    ("second_saw", "removal_saw", "allowed"),
    [
        ([], ["second"], {True}),
        (["first"], ["first"], {True}),
        (["first"], ["second"], {True, False}),
        ([], ["first", "second"], {False}),
    ],
)
def test_removal_ends_only_the_additions_that_precede_it(second_saw, removal_saw, allowed):
    operations = [
        operation("first", "add"),
        operation("second", "add", *second_saw),
        operation("removal", "remove", *removal_saw),
    ]
    assert allowed_presence(operations, {"first", "second", "removal"}) == allowed


def test_addition_during_which_its_device_has_died_replaces_only_what_it_had_seen():
    died = SetOperation(
        "dig", "second", is_addition=True, observed=frozenset(), maybe_observed=None
    )
    operations = [operation("first", "add"), died, operation("removal", "remove", "second")]
    assert allowed_presence(operations, {"first", "second", "removal"}) == {True}

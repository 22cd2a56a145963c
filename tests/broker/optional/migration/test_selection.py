"""A merge leaves out a message without a global id only if the session has certainly collected it."""

import pytest

from flockmq_broker.optional.migration.merging.history import SessionHistory, Span
from flockmq_broker.optional.migration.merging.selection import MergeSelection
from flockmq_broker.storage.delivery_log.entry import LogEntry

STREAM = ("a", 1)
T = frozenset("t")


def at(sequence):
    return {STREAM: (1, sequence)}


@pytest.mark.parametrize(
    ("own", "other", "arrived", "is_taken"),
    [
        (Span(T, at(2)), Span(T, at(2)), 9, False),
        (Span(T, at(3)), Span(T, at(2)), 9, True),
        (Span(T, at(2), at(8)), Span(T, at(2)), 9, True),
        (Span(T, at(2), gaps=((STREAM, (1, 4), (1, 5)),)), Span(T, at(2)), 9, True),
        (Span(frozenset("u"), at(2)), Span(T, at(2)), 9, True),
        (Span(T, at(2)), Span(frozenset("u"), at(2)), 9, True),
        (Span(T, at(2)), Span(T, at(2)), 8, True),
    ],
    ids=[
        "collected too",
        "began later",
        "ended earlier",
        "has a gap",
        "has another filter",
        "not in the other history",
        "device is behind",
    ],
)
def test_message_without_a_global_id_is_taken_if_in_doubt(own, other, arrived, is_taken):
    selection = MergeSelection(
        SessionHistory((own,)),
        SessionHistory((other,)),
        at(9),
        T,
        frozenset(),
        is_same_lineage=False,
        is_repeated=False,
    )
    entry = LogEntry(1, 0, b"\1", "t", b"0", 1, "a", 0)
    assert selection.takes(entry, at(arrived), is_current=False) is is_taken

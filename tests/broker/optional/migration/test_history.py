"""A session's history may forget messages, but never claims one that the session has not collected."""

from hypothesis import given
from hypothesis import strategies as st

from flockmq_broker.optional.migration.merging.history import GAPS_MAX, SPANS_MAX, SessionHistory

STREAMS = [("a", 1), ("b", 1)]
TOPICS = "tuvwxyz"
steps = st.lists(
    st.tuples(st.just("message"), st.sampled_from(STREAMS), st.sampled_from(TOPICS))
    | st.tuples(st.just("gap"), st.sampled_from(STREAMS), st.sampled_from(TOPICS))
    | st.tuples(st.just("filter"), st.booleans(), st.sampled_from(TOPICS))
    | st.tuples(st.just("move"), st.none(), st.none()),
    max_size=150,
)


def lived(story):
    """Return the history after a story, all messages with their global ids, and those that were collected."""
    history, vector, filters, messages, collected = SessionHistory(), {}, frozenset(), [], []
    for kind, value, topic in story:
        if kind == "filter":
            filters ^= {topic}
            history.follow(filters, vector, extends=value)
        elif kind == "move":
            history.collected = history.up_to(vector)
            history.follow(filters, vector, extends=False)
        else:
            before = vector.get(value, (0, 0))
            vector = vector | {value: (1, before[1] + 1)}
            messages.append((topic, (*value, *vector[value], 0)))
            if kind == "gap":
                history.miss((value, before, vector[value]))
            elif topic in filters:
                collected.append(messages[-1])
    return history, messages, collected


@given(steps)
def test_history_claims_only_what_was_collected_and_stays_small(story):
    history, messages, collected = lived(story)
    assert {each for each in messages if history.has_collected(*each)} <= set(collected)
    assert len(history.collected) <= SPANS_MAX
    assert all(len(span.gaps) <= GAPS_MAX for span in history.collected)


def test_history_within_its_limits_is_exact():
    a, b = STREAMS
    story = [("message", a, "t"), ("filter", False, "t"), ("message", a, "t"), ("message", b, "u")]
    story += [("filter", False, "u"), ("gap", a, "t"), ("move", None, None), ("message", b, "u")]
    history, messages, collected = lived(story)
    assert [each for each in messages if history.has_collected(*each)] == collected
    assert len(collected) == 2


def test_oldest_gap_takes_the_messages_before_it_along():
    story = [("filter", False, "t")] + [("message", STREAMS[0], "t"), ("gap", STREAMS[0], "t")] * (
        GAPS_MAX + 1
    )
    history, messages, collected = lived(story)
    assert [each for each in messages if history.has_collected(*each)] == collected[1:]


def test_gap_that_is_filled_in_part_leaves_its_rest():
    stream = STREAMS[0]
    history, messages, _ = lived(
        [("filter", False, "t"), ("message", stream, "t"), *[("gap", stream, "t")] * 3]
    )
    history.fill(frozenset("t"), [(stream, (1, 2), (1, 3))])
    assert [history.has_collected(*each) for each in messages] == [True, False, True, False]

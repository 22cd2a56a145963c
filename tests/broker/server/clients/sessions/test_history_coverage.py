"""A subscriber is told when the past that it asks for is incomplete."""

import pytest

from flockmq_broker.server.clients.sessions.history_coverage import HistoryCoverage
from flockmq_broker.storage.delivery_log import clock
from flockmq_broker.storage.delivery_log.losses import CursorKind, LossCause
from tests.broker.storage.delivery_log.logs import Stored

HOUR = 3600


@pytest.fixture
def pass_hours(monkeypatch):
    """Lets time pass for the log, also for one that is opened later."""
    passed_ms, running_ms, wall_ns = [0], clock._running_ms(), clock.time.time_ns()
    monkeypatch.setattr(clock, "_running_ms", lambda: running_ms + passed_ms[0])
    monkeypatch.setattr(clock.time, "time_ns", lambda: wall_ns + passed_ms[0] * 1_000_000)

    def pass_hours(hours):
        passed_ms[0] += hours * HOUR * 1000

    return pass_hours


def keep(stored, filters, hours=24):
    past = HistoryCoverage(stored.log, stored.log.open(CursorKind.PAST, "", hours * HOUR), filters)
    stored.commit()
    return past


def test_past_of_a_new_filter_begins_when_it_was_added(tmp_path, pass_hours):
    with Stored(tmp_path) as stored:
        keep(stored, ["home/#"])
    pass_hours(30)
    with Stored(tmp_path) as stored:
        past = keep(stored, ["home/lamp/#", "office/#"])
        pass_hours(1)
        assert past.describe_gaps("home/lamp/+", 24 * HOUR) == ""
        assert past.describe_gaps("home/lamp/+", 25 * HOUR) == "this device keeps only the last 1d"
        assert past.describe_gaps("office/+", HOUR / 2) == ""
        assert (
            past.describe_gaps("office/+", 2 * HOUR)
            == "this device began to keep these messages only 1h ago"
        )
        assert "has only some of these topics" in past.describe_gaps("home/#", HOUR)


def test_longer_keep_does_not_bring_back_what_was_too_old(tmp_path, pass_hours):
    with Stored(tmp_path) as stored:
        keep(stored, ["#"], hours=2)
    pass_hours(30)
    with Stored(tmp_path) as stored:
        assert (
            keep(stored, ["#"])
            .describe_gaps("t", 3 * HOUR)
            .endswith("keep these messages only 2h ago")
        )


@pytest.mark.parametrize("has_notes", [True, False], ids=["this release", "release 0.4.0"])
async def test_loss_is_remembered_until_it_is_older_than_the_request(
    tmp_path, pass_hours, has_notes
):
    with Stored(tmp_path) as stored:
        cursor = keep(stored, ["#"]).cursor
        pass_hours(5)
        stored.add(range(2), cursor)
        await cursor.skip_to(cursor.end - 1, LossCause.LOG_FULL)
        if has_notes:
            stored.log.losses.clear()  # as if other losses had displaced it
        else:
            cursor.store_notes(None)
        stored.checkpoint()
    pass_hours(2)
    with Stored(tmp_path) as stored:
        past = keep(stored, ["#"])
        assert past.describe_gaps("t", HOUR) == ""
        said = past.describe_gaps("t", 3 * HOUR)
        assert said.startswith(
            "messages from 2h ago and before may be missing, as the log was full"
        )


@pytest.mark.parametrize(
    ("mistake", "advice"), [("home/*", "* is not a wildcard"), ("$past/1h/#", "the filter without")]
)
def test_filter_that_keeps_nothing_is_named(tmp_path, caplog, mistake, advice):
    with Stored(tmp_path) as stored:
        keep(stored, ["office/#", mistake])
    (warning,) = caplog.messages
    assert mistake in warning
    assert advice in warning

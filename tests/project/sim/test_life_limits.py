"""Each stated limit excuses a case inside it, and leaves a case just outside it as a violation.

The boards of these fleets never start. A test writes down what has happened to them, and what they show.
"""

from functools import wraps
from math import inf
from types import SimpleNamespace

from sim.devices.releases import PRESENT, release
from sim.lives import checker, limits
from sim.lives.agents import SharedReport
from sim.lives.clocks import WrongTime
from sim.lives.fleet import DAY_S, run_fleet
from sim.lives.small_tables import READINGS_MAX
from sim.lives.view import Key
from sim.lives.write import Write

DOOR, MODE = Key("reading", "a/door"), Key("retained", "kept/mode")
ROCK, CELL = Key("obstacle", "a/rock"), Key("record", "cells/a")
NOW_S = 100 * DAY_S


class Scene:
    """A fleet of three boards, at the time NOW_S."""

    def __init__(self, fleet):
        self.fleet, self.history = fleet, fleet.history
        self.a, self.b, self.c = (fleet.add(n, release(PRESENT), is_leaf=False) for n in "abc")
        self.views = {each: {} for each in fleet.boards}
        self.ages_s = {each: {} for each in fleet.boards}
        self.placed = {}
        self.warnings, self.starts, self.alerts = [], {}, {}
        for each in fleet.boards:
            each.is_running, each.joined_s, each.read = True, 0, self._reader(each)
        fleet.wrong_clocks = 1
        fleet.skip_days((NOW_S - fleet.ledger.now()) / DAY_S)

    def _reader(self, board):
        return lambda reader: {
            "whole_view": self.views[board],
            "written_values": self.views[board],
            "reading_ages_s": self.ages_s[board],
            "alerts": self.alerts,
            "placed_obstacles": self.placed,
            "value_warnings": self.warnings,
            "status_incarnations": self.starts,
            "disagreements": [f"they differ on {DOOR.name} and 9 more"] * self._differ(),
        }[reader.__name__]

    def _differ(self):
        first, *others = (self.views[each] for each in self.fleet.running)
        return any(each != first for each in others)

    def write(self, board, key, value, *, ago_s, error_s=0, seen=(), ttl_s=inf, **facts):
        writes, orders = self.history.writes[key], frozenset(each.order for each in seen)
        write = Write(
            key, value, len(writes), board.name, NOW_S - ago_s, "", error_s, orders, ttl_s, **facts
        )
        writes.append(write)
        board.holdings[write] = 0
        return write

    def show(self, write, *boards):
        for each in boards or self.fleet.boards:
            self.views[each].pop(write.key, None)
            self.views[each] |= {} if write.value is None else {write.key: write.value}
            each.holdings.setdefault(write, write.at_s)

    def lose_order(self, *, ago_s):
        """Let b lack a message of a, and report it at once."""
        order = Write(Key("order", "1"), 1, 1, "a", NOW_S - ago_s)
        self.history.orders[1], self.a.holdings[order] = order, 0
        self.b.reader.owed, self.b.reader.reported_s = {1}, {1: order.at_s}
        return order

    def violations(self):
        findings = checker.FleetChecker(self.fleet).findings()
        return {each.check for each in findings if not limits.limit_of(self.fleet, each)}

    def allows_age(self, board, write, error_s):
        self.ages_s[board][write.key] = NOW_S - write.at_s + error_s
        violations = self.violations()
        self.ages_s[board].clear()
        return not violations


def scene(test):
    """Run a test in a `Scene`, which is its only argument."""

    async def story(fleet):
        test(Scene(fleet))

    def run():
        run_fleet(story, 1, [release(PRESENT)], tags="")

    del wraps(test)(run).__wrapped__  # otherwise pytest would look for a fixture
    return run


@scene
def test_copy_is_too_old_by_at_most_what_the_clock_was_ahead_at_the_boot(s):
    s.show(reading := s.write(s.a, DOOR, 1, ago_s=5_000))
    s.a.clock.boots_ahead.append(WrongTime(NOW_S - 100, 600))
    s.b.holdings[reading] = NOW_S - 90
    assert [s.allows_age(s.b, reading, each) for each in (600, 604, -4)] == [True, False, False]
    assert not s.allows_age(s.a, reading, 600), "the origin's clock is right again"
    assert not s.allows_age(s.c, reading, 600), "its copy is from before the boot"


@scene
def test_reading_is_too_young_by_at_most_the_lag_and_its_age_at_the_boot(s):
    s.show(reading := s.write(s.a, DOOR, 1, ago_s=5_000))
    s.a.clock.starts_behind.append(WrongTime(NOW_S - 100, 600))
    assert not s.allows_age(s.a, reading, -4), "the uptime measures an age within one boot"
    s.a.clock.boots_s.append(reading.at_s + 50)
    assert [s.allows_age(s.a, reading, each) for each in (-50, -54, 4)] == [True, False, False]
    s.a.clock.boots_s.append(NOW_S - 100)
    assert [s.allows_age(s.a, reading, each) for each in (-600, -604)] == [True, False]


@scene
def test_setback_without_a_start_leaves_only_copies_too_young(s):
    s.show(reading := s.write(s.a, DOOR, 1, ago_s=5_000))
    s.a.clock.boots_s.append(NOW_S - 200)
    s.a.clock.setbacks.append(WrongTime(NOW_S - 100, 600))
    s.b.holdings[reading] = NOW_S - 90
    assert [s.allows_age(each, reading, -600) for each in (s.a, s.b, s.c)] == [False, True, False]


@scene
def test_power_cut_changes_an_age_by_at_most_the_error_of_the_clock(s):
    s.show(reading := s.write(s.a, DOOR, 1, ago_s=5_000))
    s.a.clock.power_cuts += [WrongTime(NOW_S - 6_000, 9_000), WrongTime(NOW_S - 100, 600)]
    allowed = [s.allows_age(s.a, reading, each) for each in (-604, -600, 600, 604)]
    assert allowed == [False, True, True, False]
    assert not s.allows_age(s.b, reading, 600), "its copy is from before the power cut"


@scene
def test_older_write_wins_only_until_its_date(s):
    s.show(s.write(s.a, MODE, 1, ago_s=1_000, error_s=600))
    s.write(s.b, MODE, 2, ago_s=401)
    assert not s.violations()
    s.write(s.b, MODE, 3, ago_s=399)
    assert s.violations() == {"retained-lost"}


@scene
def test_write_from_before_the_wrong_clock_does_not_win(s):
    s.show(s.write(s.c, MODE, 1, ago_s=2_000))
    s.write(s.a, MODE, 2, ago_s=1_000, error_s=600)
    s.write(s.b, MODE, 3, ago_s=900)
    assert s.violations() == {"retained-lost"}


@scene
def test_deletion_from_the_future_does_not_beat_a_write_that_has_seen_it(s):
    s.show(deletion := s.write(s.a, MODE, None, ago_s=1_000, error_s=600))
    s.write(s.b, MODE, 1, ago_s=900)
    assert not s.violations()
    s.write(s.b, MODE, 2, ago_s=800, seen=[deletion])
    assert s.violations() == {"retained-lost", "retained-overtaken"}


@scene
def test_no_clock_excuses_a_value_that_was_replaced_over_several_hops(s):
    s.show(first := s.write(s.a, CELL, 1, ago_s=1_000, error_s=600))
    second = s.write(s.b, CELL, 2, ago_s=900, seen=[first])
    del s.b.holdings[second]  # its disk is lost
    s.c.started_s = NOW_S
    s.write(s.c, CELL, 3, ago_s=800, error_s=-DAY_S)
    assert not s.violations(), "a concurrent write may lose"
    s.write(s.c, CELL, None, ago_s=700, error_s=-DAY_S, seen=[second])
    assert s.violations() == {"record-back", "record-overtaken"}


@scene
def test_no_clock_excuses_the_earlier_write_if_the_writers_could_know_the_order(s):
    s.show(s.write(s.a, CELL, 1, ago_s=100))
    s.b.clock.boots_s.append(NOW_S)
    s.write(s.b, CELL, 2, ago_s=90, error_s=-DAY_S)
    assert not s.violations()
    s.history.ordered_keys.add(CELL)
    assert s.violations() == {"record-lost"}


@scene
def test_missed_break_prolongs_a_lifetime_by_its_length_until_the_device_can_know_it(s):
    s.show(s.write(s.a, ROCK, 1, ago_s=1_000, ttl_s=40))
    s.a.clock.missed_breaks += [WrongTime(NOW_S - 2_000, DAY_S), WrongTime(NOW_S - 90, 900)]
    assert s.violations() == {"obstacle-overdue"}
    s.a.clock.missed_breaks.append(WrongTime(NOW_S - 10, 70))
    assert not s.violations()
    s.a.clock.can_correct_break = True
    s.a.clock.note_right_time()
    assert s.violations() == {"obstacle-overdue"}


@scene
def test_lag_that_the_device_can_notice_brings_no_expired_obstacle_back(s):
    s.show(s.write(s.a, ROCK, 1, ago_s=1_000, ttl_s=40))
    s.a.clock.power_cuts.append(cut := WrongTime(NOW_S - 90, 14 * DAY_S))
    assert not s.violations()
    s.a.clock.lagging_cuts.append(cut)
    assert s.violations() == {"obstacle-overdue"}


@scene
def test_further_boot_excuses_a_record_with_a_true_date_but_no_obstacle(s):
    for key in ROCK, CELL:
        s.show(s.write(s.a, key, 1, ago_s=1_000, ttl_s=40))
    s.a.clock.missed_breaks += [WrongTime(NOW_S - 90, 900), WrongTime(NOW_S - 10, 70)]
    assert not s.violations()
    s.a.clock.dated_breaks.append(s.a.clock.missed_breaks[0])
    assert s.violations() == {"obstacle-overdue"}


@scene
def test_missed_break_shortens_no_lifetime(s):
    s.write(s.a, ROCK, 1, ago_s=1_000, ttl_s=1_100)
    s.a.clock.missed_breaks.append(WrongTime(NOW_S - 90, 900))
    assert s.violations() == {"obstacle-lost"}


@scene
def test_older_write_does_not_win_in_silence_with_an_inherited_stamp(s):
    ahead = s.write(s.a, MODE, 1, ago_s=1_000, error_s=DAY_S)
    s.a.holdings.clear()
    s.show(s.write(s.b, MODE, 2, ago_s=20, seen=[ahead]))
    s.write(s.c, MODE, 3, ago_s=15)
    assert s.violations() == {"retained-unreported"}
    s.warnings.append(f"an older write can replace a newer one on {MODE.name}")
    assert not s.violations()


@scene
def test_deletion_with_a_stamp_from_the_future_is_named_for_a_day(s):
    s.show(s.write(s.a, MODE, None, ago_s=DAY_S - 10, error_s=9 * DAY_S))
    assert s.violations() == {"retained-unreported"}
    s.fleet.skip_days(20 / DAY_S)
    assert not s.violations()


@scene
def test_misdated_write_loses_only_against_writes_within_its_lag(s):
    s.b.clock.boots_s.append(NOW_S)
    s.show(s.write(s.a, MODE, 1, ago_s=1_000))
    s.write(s.b, MODE, 2, ago_s=410, error_s=-600)
    assert not s.violations()
    s.write(s.b, MODE, 3, ago_s=390, error_s=-600)
    assert s.violations() == {"retained-lost"}


@scene
def test_misdated_write_does_not_hide_the_loss_of_another(s):
    s.b.clock.boots_s.append(NOW_S)
    s.show(s.write(s.a, MODE, 1, ago_s=100))
    s.write(s.c, MODE, 2, ago_s=90)
    s.write(s.b, MODE, 3, ago_s=80, error_s=-600)
    assert s.violations() == {"retained-lost"}


@scene
def test_early_date_excuses_a_loss_only_after_the_writer_has_lost_power(s):
    s.show(s.write(s.a, MODE, 1, ago_s=100))
    s.write(s.b, MODE, 2, ago_s=90, error_s=-600)
    s.b.started_s = NOW_S - 80
    assert s.violations() == {"retained-lost"}
    s.b.clock.boots_s.append(NOW_S - 80)
    assert not s.violations()


@scene
def test_board_that_has_heard_the_time_loses_only_against_writes_within_half_a_second(s):
    s.show(s.write(s.a, MODE, 1, ago_s=100))
    s.write(s.b, MODE, 2, ago_s=99.6, error_s=-600, has_heard_time=True)
    assert not s.violations()
    s.write(s.b, MODE, 3, ago_s=99.4, error_s=-600, has_heard_time=True)
    assert s.violations() == {"retained-lost"}


@scene
def test_signed_value_is_refused_only_if_it_is_dated_after_the_revocation(s):
    s.fleet.tags, s.a.is_running = "signed", False
    s.show(value := s.write(s.a, MODE, 1, ago_s=1_000, error_s=600), s.b)
    s.fleet.office.revoked_s["a"] = value.dated_s + 1
    assert s.violations() == {"retained-lost"}
    s.fleet.office.revoked_s["a"] = value.dated_s - 1
    assert not s.violations()
    s.c.holdings[value] = value.at_s
    assert s.violations() == {"retained-lost"}, "a board keeps what it has had"


@scene
def test_share_that_is_dated_after_the_revocation_is_missing_only_on_new_boards(s):
    s.fleet.tags, s.a.is_running = "signed", False
    s.show(s.write(s.a, Key("count", "gate/0"), 1, ago_s=1_000, error_s=600), s.b)
    s.views[s.b][Key("topic", "count/a/gate")] = b"share"
    s.fleet.office.revoked_s["a"] = NOW_S - 900
    assert s.violations() == {"count-lost", "topic-differs"}
    s.c.joined_s = NOW_S - 800
    assert not s.violations()
    s.show(s.write(s.a, Key("count", "stock/0"), 1, ago_s=2_000), s.b)
    assert s.violations() == {"count-lost"}, "another counter has a topic of its own"


@scene
def test_evicted_deletion_is_undone_only_if_a_disk_had_missed_it(s):
    s.fleet.tags, everywhere = "signed", set()
    s.show(s.write(s.a, MODE, 1, ago_s=100))
    deletion = s.write(s.a, MODE, None, ago_s=90)
    s.history.mass_deletions.append((NOW_S - 80, everywhere))
    assert not s.violations()
    everywhere.add(deletion)
    assert s.violations() == {"retained-back"}


@scene
def test_revoked_device_leaves_no_older_reading(s):
    older, _ = (s.write(s.a, DOOR, number, ago_s=100 - number) for number in (1, 2))
    s.fleet.office.revoked_s["a"] = NOW_S - 50
    assert not s.violations()
    s.show(older)
    assert s.violations() == {"reading-lost"}


@scene
def test_signed_reading_of_an_absent_origin_is_missing_only_where_it_never_was(s):
    s.fleet.tags, s.a.is_running = "signed", False
    s.show(reading := s.write(s.a, DOOR, 1, ago_s=100), s.b)
    assert not s.violations()
    s.c.holdings[reading] = reading.at_s
    assert s.violations() == {"reading-lost"}


@scene
def test_message_is_given_up_only_if_a_holder_was_away_for_ten_days(s):
    order = s.lose_order(ago_s=11 * DAY_S)
    s.b.reunited_s = {"a": order.at_s - 1, "c": NOW_S}
    assert s.violations() == {"order-lost"}
    s.b.reunited_s["a"] = NOW_S
    assert not s.violations()


@scene
def test_board_with_a_brief_link_is_lost_or_unknown(s):
    state, s.a.is_running = Key("state", "a"), False
    s.views[s.b][state] = "lost"
    assert not s.violations()
    s.views[s.b][state] = "up"
    assert s.violations() == {"state-differs"}


@scene
def test_board_with_room_may_drop_only_a_reading_that_its_origin_has_evicted(s):
    s.b.holdings[s.write(s.a, DOOR, 1, ago_s=100)] = 0
    s.a.holdings.clear()
    for others, violations in ((READINGS_MAX - 1, {"reading-lost"}), (READINGS_MAX, set())):
        keys = [Key("reading", f"a/tag-{number}") for number in range(others)]
        for key in keys:
            s.write(s.a, key, 1, ago_s=50)
        s.a.holdings.clear()
        s.history.note_evictions("a", dict.fromkeys(keys, 1))
        s.history.observe(s.b.holdings, {}, NOW_S)
        assert s.violations() == violations


@scene
def test_own_reading_that_waits_for_the_time_is_no_evidence_of_its_deletion(s):
    s.show(reading := s.write(s.a, DOOR, 1, ago_s=100))
    s.write(s.a, DOOR, None, ago_s=50)
    for waiting_origin, violations in (("a", set()), ("b", {"reading-back"})):
        s.a.holdings = {reading: 0}  # a power cut has taken the deletion
        s.history.observe(s.a.holdings, {}, NOW_S, waiting_origin)
        assert s.violations() == violations


@scene
def test_power_cut_counts_as_misdated_until_the_set_clock_can_be_stored(s):
    s.a.clock.correction = WrongTime(NOW_S - 10, 600)
    assert s.a.clock.unstored_error_s(NOW_S - 8) == 600
    assert s.a.clock.unstored_error_s(NOW_S - 7.9) == 0


@scene
def test_removed_device_is_listed_again_only_by_the_status_of_a_later_start(s):
    state = Key("state", "gone")
    s.fleet.retired["gone"] = removal = Write(state, None, 0, "a", NOW_S - 100)
    s.a.holdings[removal], s.fleet.removed_starts["gone"] = 0, 7
    for view in s.views.values():
        view[state] = "stopped"
    s.starts["gone"] = 7
    assert s.violations() == {"state-of-retired"}
    s.starts["gone"] = 8
    assert not s.violations()


@scene
def test_alert_may_differ_from_the_shown_reading_only_if_it_has_the_true_state(s):
    opened, closed = 1, 3
    s.fleet.has_rule, s.alerts[Key("alert", "a/door")] = True, SimpleNamespace(state="on")
    s.show(s.write(s.a, DOOR, closed, ago_s=100))
    assert s.violations() == {"alert-back"}
    del s.a.holdings[s.write(s.a, DOOR, opened, ago_s=90)]  # a kill has taken it
    assert not s.violations()
    del s.a.holdings[s.write(s.a, DOOR, 2 * closed, ago_s=80)]
    assert s.violations() == {"alert-back"}


@scene
def test_reading_counts_as_fetched_again_only_after_another_one_was_shown(s):
    s.show(first := s.write(s.a, DOOR, 1, ago_s=100))
    s.history.note_fetched_again("b", s.b.holdings, {DOOR: 1}, NOW_S - 90)
    assert s.b.holdings[first] == first.at_s
    s.show(s.write(s.a, DOOR, 2, ago_s=50))
    for now_s in NOW_S - 10, NOW_S:
        s.history.note_fetched_again("b", s.b.holdings, {DOOR: 1}, now_s)
    assert s.b.holdings[first] == NOW_S - 10


@scene
def test_record_is_shown_for_its_lifetime_and_then_takes_the_older_one_along(s):
    older = s.write(s.a, CELL, 1, ago_s=200)
    record = s.write(s.b, CELL, 2, ago_s=100, ttl_s=104)
    assert s.violations() == {"record-lost"}
    s.show(record)
    s.fleet.skip_days(8 / DAY_S)
    assert s.violations() == {"record-overdue"}
    s.show(older)
    assert s.violations() == {"record-lost"}
    for view in s.views.values():
        view.clear()
    assert not s.violations()


@scene
def test_power_cut_shortens_a_lifetime_by_at_most_the_error_of_the_clock(s):
    s.write(s.a, ROCK, 1, ago_s=100, ttl_s=3_600)
    s.b.clock.boots_ahead.append(WrongTime(NOW_S - 50, DAY_S))
    s.a.clock.boots_ahead += [WrongTime(NOW_S - 150, DAY_S), WrongTime(NOW_S - 50, 600)]
    assert s.violations() == {"obstacle-lost"}
    s.a.clock.boots_ahead.append(WrongTime(NOW_S - 40, DAY_S))
    assert not s.violations()


@scene
def test_corrected_boot_shortens_no_record_that_all_have_had(s):
    s.show(record := s.write(s.a, CELL, 1, ago_s=100, ttl_s=3_600))
    s.views[s.b].clear()
    s.b.clock.boots_ahead.append(boot := WrongTime(NOW_S - 50, DAY_S))
    assert not s.violations()
    s.b.clock.corrected_boots.append(boot)
    assert s.violations() == {"record-lost"}
    s.views[s.c].clear()
    del s.c.holdings[record]
    assert not s.violations()


@scene
def test_power_cut_prolongs_a_lifetime_by_at_most_the_error_of_the_clock(s):
    s.show(s.write(s.a, CELL, 1, ago_s=1_000, ttl_s=40), s.b)
    s.b.clock.power_cuts.append(WrongTime(NOW_S - 990, 600))
    assert s.violations() == {"record-overdue"}
    s.b.clock.power_cuts.append(WrongTime(NOW_S - 980, 600))
    assert not s.violations()


@scene
def test_shortened_lifetime_is_exceeded_only_while_the_origin_is_away_and_the_longer_one_lasts(s):
    s.write(s.a, ROCK, 1, ago_s=100, ttl_s=200)
    s.show(s.write(s.a, ROCK, 2, ago_s=90, ttl_s=5))
    assert s.violations() == {"obstacle-overdue"}
    s.a.is_running = False
    assert not s.violations()
    s.fleet.skip_days(104 / DAY_S)
    assert s.violations() == {"obstacle-overdue"}


@scene
def test_report_of_a_lost_disk_wins_only_after_an_early_start_and_a_further_one(s):
    s.show(s.write(s.a, ROCK, 1, ago_s=1_000, ttl_s=3_600))
    s.write(s.a, ROCK, 2, ago_s=90, ttl_s=3_600)
    s.a.lost_state_s, s.a.started_s = NOW_S - 100, NOW_S - 80
    assert s.violations() == {"obstacle-lost"}
    s.a.clock.starts_behind.append(WrongTime(NOW_S - 100, DAY_S))
    assert not s.violations()
    s.a.started_s = NOW_S - 100
    assert s.violations() == {"obstacle-lost"}


@scene
def test_boards_may_differ_only_on_the_obstacles_from_before_a_revocation(s):
    s.fleet.office.revoked_s["a"] = NOW_S - 50
    s.show(s.write(s.a, ROCK, 1, ago_s=100, ttl_s=3_600), s.b)
    assert not s.violations()
    s.show(s.write(s.a, ROCK, 2, ago_s=40, ttl_s=3_600), s.b)
    assert s.violations() == {"obstacle-lost"}


@scene
def test_shared_obstacle_is_one_object_at_the_last_report_unless_an_unseen_one_is_postdated(s):
    def violations(*, error_s=0, observed=()):
        s.history.writes.clear()
        first = s.write(s.a, ROCK, 1, ago_s=100, error_s=error_s)
        second = s.write(s.b, Key("obstacle", "b/rock"), 2, ago_s=90)
        s.history.shared_reports["rock"] = [SharedReport(first, ()), SharedReport(second, observed)]
        s.show(first)
        s.show(second)
        return s.violations()

    for numbers, wrong in ([2], set()), ([1, 2], {"object-misplaced"}), ([1], {"object-misplaced"}):
        s.placed["map"] = numbers
        assert violations() == wrong
    assert not violations(error_s=600)
    assert violations(error_s=600, observed={1}) == {"object-misplaced"}

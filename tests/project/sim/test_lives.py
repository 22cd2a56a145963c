"""All devices agree after a fleet's life, and the checker finds forged values."""

import asyncio
import json
import subprocess
import sys

import pytest

from flockmq_agent.contract.local_topics import REMOVE_TOPIC
from flockmq_agent.core.signed_documents import restorer
from flockmq_agent.fleet.readings.part import ReadingsPart
from sim.devices.releases import LAST, PRESENT, release
from sim.lives import check
from sim.lives.checker import FleetChecker
from sim.lives.episodes import EPISODES
from sim.lives.field_days import FIELD_DAYS
from sim.lives.fleet import DAY_S, run_fleet
from sim.lives.hazards import HAZARDS, Hazard
from sim.lives.limits import limit_of
from sim.lives.simulation import Options, simulate, steps_of
from sim.lives.state_steps import STATE_OPERATIONS
from sim.lives.steps import Step
from sim.lives.view import PREFIX, alerts
from tests.support.paths import ROOT

SEEDS = 8, 78, *range(10, 22)


@pytest.fixture
def history():
    try:
        release(LAST)
    except ValueError:
        pytest.skip("needs the history of the repository")


def run(*arguments):
    command = [sys.executable, "-m", *map(str, arguments)]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@pytest.mark.slow
def test_checker_finds_what_was_changed_behind_its_back():
    async def story(fleet):
        async def take(*kinds):
            for kind in kinds:
                await Step(fleet, 1, kind).run()

        async def failed_checks():
            await fleet.wait(4)
            return {
                each.check for each in FleetChecker(fleet).findings() if not limit_of(fleet, each)
            }

        one, other = (fleet.add(name, release(PRESENT), is_leaf=False) for name in "ab")
        await one.start()
        await take("retain", "reading", "count")
        await other.start()
        await fleet.wait(5)
        assert not await failed_checks()

        (value,), (reading,), _ = fleet.history.writes.values()
        await one.publish(value.key.name, b"", retain=True)
        one.turnstile.counts.put_nowait(("gate-0", -1))
        assert await failed_checks() == {"retained-lost", "count-lost"}

        await take("delete")
        fleet.split(one)
        await take("order")
        await one.publish(value.key.name, b"%d" % value.value, retain=True)
        await one.publish(f"{PREFIX}/sensor/{reading.key.name}", b'{"number": %d}' % reading.value)
        one.turnstile.counts.put_nowait(("gate-0", 2))
        assert await failed_checks() >= {
            "retained-back",
            "reading-too-young",
            "count-invented",
            "order-lost",
            "topic-differs",
        }

    run_fleet(story, 1, [release(PRESENT)], tags="mac")


@pytest.mark.long
def test_order_that_no_device_has_any_longer_is_within_a_limit_only_once_it_is_reported():
    async def story(fleet):
        def limits():
            findings = (
                each for each in FleetChecker(fleet).findings() if each.check == "order-lost"
            )
            return [limit_of(fleet, each) for each in findings]

        origin, relay, away = (fleet.add(name, release(PRESENT), is_leaf=False) for name in "abc")
        for each in fleet.boards:
            await each.start()
        await fleet.wait(5)
        await away.end("stop")
        await Step(fleet, 1, "order").send_order(origin)
        await fleet.pass_days(12)
        await origin.end("stop")
        await relay.end("stop")
        origin.lose_state(None)
        for each in fleet.boards:
            await each.start()
        assert limits() == [""]
        await fleet.wait(30)
        assert limits() == [
            "a reported message's origin is away or has lost it, and all others have restarted"
        ]

    run_fleet(story, 1, [release(PRESENT)], tags="mac")


@pytest.mark.slow
def test_device_that_is_killed_soon_after_a_link_can_still_prove_its_neighbours_value():
    async def story(fleet):
        gone, witness, new = (fleet.add(name, release(PRESENT), is_leaf=False) for name in "bac")
        await witness.start()
        await fleet.wait(5)
        await gone.start()
        await gone.publish("kept/1", b"1", retain=True)
        await fleet.wait(0.8)
        await witness.end("kill")
        await gone.end("kill")
        await witness.start()
        await new.start()
        await fleet.wait(10)
        assert new.device.node.retained_value("kept/1") == b"1"

    run_fleet(story, 1, [release(PRESENT)], tags="signed")


@pytest.mark.long
@pytest.mark.parametrize(
    "life",
    [
        (1, 2, "reading"),
        (1, 2, "hall,dismiss"),
        (8, 3, "off.9,dismiss.13,rotate.21"),
        (3, 3, "retain,retain,retain,shelve,bench,check"),
        (15, 3, "retain,shelve,delete,weeks,holidays"),
        (167, 3, "count,weeks,weeks,wipe"),
    ],
)
def test_lives_that_once_lost_writes_pass(life, monkeypatch):
    monkeypatch.setattr(check, "SETTLE_S", 20)
    assert not simulate(Options(*life)).violations


@pytest.mark.long
@pytest.mark.parametrize(
    "day",
    [
        pytest.param("dawn", marks=pytest.mark.slow),
        pytest.param("latecomer", marks=pytest.mark.slow),
        pytest.param("barn", marks=pytest.mark.slow),
        pytest.param("expiry", marks=pytest.mark.slow),
        pytest.param("duel", marks=pytest.mark.long),
        pytest.param("lapse", marks=pytest.mark.long),
        pytest.param("shelf", marks=pytest.mark.long),
    ],
)
def test_field_day_passes(day, monkeypatch):
    monkeypatch.setattr(check, "SETTLE_S", 20)
    assert not simulate(Options(1, 3, day)).violations


async def write_on_an_empty_disk(fleet, step, board):
    await step._insert(board)
    await fleet.wait(8)
    await board.end("stop")
    board.lose_state(None)
    fleet.split(board)
    await board.start()
    await step._insert(board)
    fleet.heal(board)


@pytest.mark.long
@pytest.mark.usefixtures("history")
def test_last_release_shows_the_operations_of_agents_and_returns_a_lost_replica():
    async def story(fleet):
        for code in fleet.releases:
            await fleet.add(f"d{len(fleet.boards)}", code, is_leaf=False).start()
        step, (new, old) = Step(fleet, 1, "act"), fleet.boards
        for operation in step._add, step._add, step._insert, step._erase, *[step._insert] * 3:
            await operation(new)
        await write_on_an_empty_disk(fleet, step, new)
        await fleet.wait(15)
        assert old.read(lambda device: device.world.snapshot().counts) == {"stock-0": -3}
        assert not [
            each for each in FleetChecker(fleet).findings() if each.key.kind in {"count", "set"}
        ]

    run_fleet(story, 1, [release(PRESENT), release(LAST)], tags="mac")


@pytest.mark.long
@pytest.mark.usefixtures("history")
@pytest.mark.parametrize(
    "releases",
    [PRESENT, f"{LAST},{PRESENT}"],
)
def test_all_agree_on_tables_totals_and_obstacles(releases):
    steps = ",".join([*STATE_OPERATIONS, "contest", "contest", "restart", *STATE_OPERATIONS])
    result = simulate(Options(1, 4, steps, releases))
    assert all(result.counts[each] for each in STATE_OPERATIONS)
    assert not result.violations


def test_pinned_lives_have_every_episode_and_every_field_day():
    kinds = {step.partition(".")[0] for seed in SEEDS for step in steps_of(Options(seed))}
    assert kinds >= {*EPISODES, *FIELD_DAYS}


@pytest.mark.long
@pytest.mark.parametrize("seed", SEEDS)
def test_all_agree_after_a_life(seed):
    run("sim", "--lives", "--seed", seed, "--no-shrink")


@pytest.mark.slow
def test_board_that_stops_during_a_read_back_first_sends_what_it_has_held_back():
    async def story(fleet):
        writer, other = (fleet.add(name, release(PRESENT), is_leaf=False) for name in "ab")
        await other.start()
        await writer.start()
        await fleet.wait(4)
        await writer.end("stop")
        writer.lose_state(None)
        await writer.start()
        await fleet.wait(0.3)
        await writer.connect_agent(("set/jobs/add", b"dig"))
        await fleet.wait(0.1)
        await writer.end("stop")
        await fleet.wait(1)
        assert other.read(lambda device: device.world.snapshot().sets) == {"jobs": {"dig"}}

    run_fleet(story, 1, [release(PRESENT)], tags="mac")


@pytest.mark.long
@pytest.mark.usefixtures("history")
def test_life_with_upgrades_and_ways_back_passes_and_can_be_repeated():
    kinds = "retain,count,setting,reading,upgrade,delete,model,weeks,upgrade,count,order,upgrade"
    options = "--faults", kinds, "--releases", f"{LAST},{PRESENT}", "--no-shrink", "--json"
    first, second = (json.loads(run("sim", "--lives", *options)) for _ in range(2))
    assert first["counts"]["upgrade"] == 3
    assert first["timeline"] == second["timeline"]


@pytest.mark.long
def test_small_fleet_has_all_readings_after_a_year():
    assert "month 12: memory" in run("sim.lives.year", "--devices", 3, "--sensors", 12)


async def start_boards(fleet, names):
    boards = [fleet.add(name, release(PRESENT), is_leaf=False) for name in names]
    for each in boards:
        await each.start()
    await fleet.wait(5)
    return boards


@pytest.mark.long
@pytest.mark.parametrize("hazard", HAZARDS)
def test_fleet_survives_a_hazard(hazard):
    result = simulate(Options(3, 3, f"retain,reading,{hazard}"))
    assert result.counts[hazard] == 1
    assert not result.violations


@pytest.mark.long
def test_difference_needs_an_alarm_that_names_its_topic():
    async def story(fleet):
        def unreported():
            return {
                each.key.kind
                for each in FleetChecker(fleet).findings()
                if each.verdict == "unreported"
            }

        await start_boards(fleet, "ab")
        await Hazard(fleet, 1, "defect").run()
        await fleet.wait(5)
        assert unreported() == {"retained", "reading", "model"}
        await fleet.wait(60)
        assert not unreported()

    run_fleet(story, 1, [release(PRESENT)], tags="")


@pytest.mark.long
def test_readings_have_only_the_promised_time(monkeypatch):
    def compare_late(part, *arguments, compare=ReadingsPart._compare):
        if asyncio.get_running_loop().time() > 40:
            compare(part, *arguments)

    monkeypatch.setattr(ReadingsPart, "_compare", compare_late)
    assert "reading-back" in {each.guarantee for each in simulate(Options(3, 3, "miss")).violations}


@pytest.mark.slow
def test_new_board_gets_the_message_of_a_device_that_has_booted_with_an_old_time():
    async def story(fleet):
        (late,) = await start_boards(fleet, "a")
        await fleet.pass_days(7)  # otherwise its certificate would show that the time is wrong
        (new,) = await start_boards(fleet, "b")
        await late.end("power")
        await fleet.set_clock(late, -3 * DAY_S)
        fleet.split(late)
        await late.start()
        await late.publish("orders", b"1")
        await fleet.set_clocks_right()
        fleet.heal(late)
        await fleet.wait(10)
        assert new.reader.received == {1}

    run_fleet(story, 1, [release(PRESENT)], tags="mac")


@pytest.mark.long
def test_setting_that_has_lost_a_tie_applies_once_the_winner_is_revoked(monkeypatch):
    async def story(fleet):
        def speed(board):
            return board.read(lambda device: device.world.snapshot().settings.get("speed"))

        boards, operators = await start_boards(fleet, "ab"), fleet.office.operators
        fleet.split(boards[0])
        for number, board in enumerate(boards):
            await fleet.office.change_setting(operators[number], board, "speed", number)
        topic = f"{PREFIX}/setting/speed"
        payloads = [each.device.node.retained_value(topic) for each in boards]
        fleet.heal(*boards)
        await fleet.wait(10)
        won = speed(boards[0])
        await fleet.pass_days(12)
        boards += await start_boards(fleet, "c")
        fleet.split(new := boards[2])
        with monkeypatch.context() as patch:  # the revocation comes before the winner is restored
            patch.setattr(restorer, "random_pause_s", lambda _: 3)
            await new.publish(topic, payloads[1 - won], retain=True)
            await fleet.wait(1)
        await fleet.office.revoke(operators[won], new)
        await fleet.wait(5)
        assert speed(new) == 1 - won

    run_fleet(story, 1, [release(PRESENT)], tags="signed")


@pytest.mark.long
def test_alert_outlasts_the_removal_of_the_device_that_has_raised_it():
    async def story(fleet):
        fleet.has_rule = True
        retired, cellar = await start_boards(fleet, "ac")
        await cellar.publish(f"{PREFIX}/sensor/c/door", b'{"number": 1, "open": 1}')
        await fleet.wait(10)
        (successor,) = await start_boards(fleet, "b")
        raised = successor.read(alerts)
        assert [(each.state, each.by) for each in raised.values()] == [("on", "a")]
        await retired.end("stop")
        await fleet.wait(8)
        await cellar.publish(REMOVE_TOPIC, b"a")
        await fleet.wait(10)
        assert successor.read(alerts) == raised
        await cellar.publish(f"{PREFIX}/sensor/c/door", b'{"number": 3, "open": 0}')
        await fleet.wait(2)
        assert [each.state for each in successor.read(alerts).values()] == ["off"]

    run_fleet(story, 1, [release(PRESENT)], tags="signed")


@pytest.mark.long
@pytest.mark.parametrize("learns_from", ["neighbour", "time server"])
def test_deletion_gets_its_true_date_after_weeks_without_the_time(learns_from):
    async def story(fleet):
        shed, house = await start_boards(fleet, "ab")
        fleet.split(shed)
        await shed.end("power")
        await fleet.wait(10)
        await house.publish("order", b"go", retain=True)
        await fleet.set_clock(shed, -600)
        await shed.start()
        await fleet.wait(2)
        await shed.publish("order", b"", retain=True)
        await fleet.pass_days(21)
        if learns_from == "time server":
            await fleet.set_clocks_right()
        fleet.heal(shed)
        await fleet.wait(30)
        for board in shed, house:
            assert not board.read(lambda device: device.node.retained_value("order"))

    run_fleet(story, 1, [release(PRESENT)], tags="mac")


@pytest.mark.slow
def test_office_issues_an_identity_after_a_long_pause(tmp_path):
    """The authority then asks whether its clock is synchronised."""

    async def story(fleet):
        await fleet.pass_days(100)
        fleet.office.issue("late", tmp_path / "late")

    run_fleet(story, 1, [release(PRESENT)], tags="mac")
    assert any((tmp_path / "late").iterdir())

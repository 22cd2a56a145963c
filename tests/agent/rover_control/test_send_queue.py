"""An agent's send queue with whole devices, across kills, hangs and a full mesh."""

import asyncio
import json
from contextlib import asynccontextmanager

import pytest

from flockmq.testing import until
from flockmq_agent.operations.part import OperationsPart
from rover_control import send_queue
from rover_control.report import Report
from rover_control.send_queue import BATCH_TOPIC, SendQueue
from tests.agent.operations.swarm import LOCAL, merged, problems, send, swarm
from tests.agent.rover_control.driver import Driver

pytestmark = pytest.mark.virtual_time

ROCK = {"kind": "rock", "x_m": 3, "y_m": 1, "shared": True}


@asynccontextmanager
async def driving(*others, **tables):
    async with swarm("a", *others, **tables) as fleet:
        await fleet.agreed()
        driver = Driver(fleet)
        await driver.connect()
        try:
            yield fleet, driver
        finally:
            await driver.close()


def retained(fleet, topics, name="a"):
    values = fleet.device(name).node.ingress.retained_matching(topics)
    return {topic.rpartition("/")[2]: json.loads(payload) for topic, payload, _ in values}


def records(fleet, name="a"):
    return retained(fleet, "flock/v1/+/table/soil/+", name)


def obstacles(fleet, name="a"):
    return {
        seen.name: seen.event.x_m
        for seen in fleet.device(name).world.snapshot().distinct_obstacles()
    }


async def deliver(driver, how):
    """End a hang of the device."""
    if how == "resumed":
        await driver.resume()
    else:
        await driver.kill_device()
        await driver.connect()
    await driver.idle(7)
    assert not driver.kept


EITHER_WAY = pytest.mark.parametrize("how", ["killed", "resumed"])


@pytest.mark.parametrize("moment", ["before it reads", "before the agent hears"])
async def test_killed_device_gets_each_operation_once(moment):
    async with driving("b") as (fleet, driver):
        await driver.do(("add_to_count", "taken"))
        assert not driver.kept
        driver.hears = False
        if moment == "before it reads":
            driver.hang()
        for key in range(20):
            await driver.do(("add_to_count", "taken"), ("put_record", "soil", key), wet=1)
        await deliver(driver, "killed")
        for name in "ab":
            assert (len(records(fleet, name)), await merged(fleet, name, "count/taken")) == (20, 21)
        assert not driver.warnings


@pytest.mark.slow
@pytest.mark.parametrize("turns", range(8))
async def test_kill_at_any_turn_counts_an_addition_once(turns):
    async with driving("b") as (fleet, driver):
        report = Report("")
        report.add_to_count("taken")
        driver.queue.add(report.messages)
        driver.queue.flush()
        for _ in range(turns):
            await asyncio.sleep(0)
        await deliver(driver, "killed")
        assert await merged(fleet, "b", "count/taken") == 1


@EITHER_WAY
@pytest.mark.slow_cases
async def test_late_operations_change_nothing_newer(how):
    async def write(suffix):
        await send(fleet, "b", f"table/soil/{suffix}/put", "1")
        await send(fleet, "b", "set/tasks/add", suffix)
        await send(fleet, "b", f"obstacle/{suffix}/report", json.dumps(ROCK))
        await fleet.device("b").publish(f"door/{suffix}", "1", qos=1, retain=True)

    async with driving("b") as (fleet, driver):
        for name in "old", "new":
            await write(name)
        await driver.idle(2)
        driver.hang()
        for name in "old", "new":
            await driver.do(
                ("remove_record", "soil", name), ("remove_from_set", "tasks", name), ("remove_obstacle", name),
                ("publish", f"door/{name}"), retain=True,
            )  # fmt: skip
        await driver.do(("put_record", "soil", "new"), wet=0)
        await driver.do(("set_count", "taken", 10))
        if how == "killed":
            await fleet.kill("a")
        await driver.idle(3)
        await write("new")
        await send(fleet, "b", "count/taken/add", "1")
        await driver.idle(3)
        await deliver(driver, how)
        for name in "ab":
            assert records(fleet, name) == retained(fleet, "door/+", name) == {"new": 1}
            assert await merged(fleet, name, "set/tasks") == ["new"]
            assert await merged(fleet, name, "count/taken") == 11
            assert obstacles(fleet, name) == {"new": 3}


@pytest.mark.slow
@pytest.mark.parametrize("shared", [True, False])
async def test_late_removal_spares_what_another_client_of_the_device_has_written(shared):
    async with driving() as (fleet, driver):
        await driver.do(("put_record", "soil", "k"), ("add_to_set", "tasks", "k"))
        await driver.do(("obstacle", "k"), **ROCK | {"shared": shared})
        driver.hang()
        await driver.do(
            ("remove_record", "soil", "k"),
            ("remove_from_set", "tasks", "k"),
            ("remove_obstacle", "k"),
        )
        await driver.idle(3)
        await send(fleet, "a", "table/soil/k/put", "1")
        await send(fleet, "a", "set/tasks/add", "k")
        await send(fleet, "a", "obstacle/k/report", json.dumps(ROCK | {"shared": shared}))
        await deliver(driver, "resumed")
        assert (records(fleet), await merged(fleet, "a", "set/tasks")) == ({"k": 1}, ["k"])
        assert obstacles(fleet) == {"k": 3}


@EITHER_WAY
@pytest.mark.slow
async def test_late_operations_keep_their_order(how):
    async with driving("b") as (fleet, driver):
        await driver.do(("put_record", "soil", "early"), ("put_record", "soil", "cleared"))
        driver.hang()
        await driver.do(
            ("publish", f"{LOCAL}table/soil/clear"), ("put_record", "soil", "early"), ("put_record", "soil", "gone"),
            ("remove_record", "soil", "gone"), ("add_to_count", "n", 5), ("set_count", "n", 1), ("add_to_count", "n"),
            ("add_to_set", "s", "gone"), ("remove_from_set", "s", "gone"), ("remove_from_set", "s", "back"),
            ("add_to_set", "s", "back"),
        )  # fmt: skip
        await driver.do(("obstacle", "gone"), **ROCK)
        await driver.do(
            ("remove_obstacle", "gone"), ("remove_obstacle", "back"), ("obstacle", "back"), **ROCK
        )
        await driver.idle(5)
        await deliver(driver, how)
        for name in "ab":
            assert (list(records(fleet, name)), list(obstacles(fleet, name))) == (
                ["early"],
                ["back"],
            )
            assert (await merged(fleet, name, "count/n"), await merged(fleet, name, "set/s")) == (
                2,
                ["back"],
            )


@pytest.mark.slow
async def test_late_report_has_the_rest_of_its_lifetime_and_undoes_no_removal_or_move():
    async with driving("b") as (fleet, driver):
        driver.hang()
        for name, ttl_s in ("expired", 3), ("brief", 30), ("removed", 300), ("moved", 300):
            await driver.do(("obstacle", name), **ROCK, ttl_s=ttl_s)
        await driver.idle(2)
        await send(fleet, "b", "obstacle/removed/remove")
        await send(fleet, "b", "obstacle/moved/report", json.dumps(ROCK | {"x_m": 9}))
        await driver.idle(8)
        await deliver(driver, "killed")
        assert obstacles(fleet, "b") == {"brief": 3, "moved": 9}
        await driver.idle(15)
        assert obstacles(fleet, "b") == obstacles(fleet) == {"moved": 9}


async def test_report_that_has_missed_its_step_keeps_its_age():
    async with driving() as (fleet, driver):
        report = Report("")
        report.obstacle("rock", **ROCK, ttl_s=3)
        driver.queue.add(report.messages)
        await driver.close()
        await asyncio.sleep(5)
        await driver.connect()
        assert not obstacles(fleet)


async def test_additions_with_an_empty_id_are_all_kept():
    async with driving() as (fleet, driver):
        driver.hang()
        for _ in range(3):
            await driver.do(("add_to_count", "n"), id="")
        await driver.connect()
        assert await merged(fleet, "a", "count/n") == 3


@pytest.mark.slow
async def test_late_operation_that_waits_for_the_device_survives_another_kill():
    async with driving("b") as (fleet, driver):
        for key in "old", "new":
            await send(fleet, "b", f"table/soil/{key}/put", "1")
        await driver.idle(1)
        driver.hang()
        await driver.do(("remove_record", "soil", "old"), ("remove_record", "soil", "new"))
        await driver.idle(2)
        await send(fleet, "b", "table/soil/new/put", "2")
        await driver.idle(2)
        fleet.device("a")._parts.require(OperationsPart)._waiting._must_wait = lambda: True
        await driver.connect()
        assert (driver.kept, len(records(fleet))) == (0, 2)
        await deliver(driver, "killed")
        assert records(fleet) == records(fleet, "b") == {"new": 2}


async def test_operations_that_a_full_mesh_drops_are_resent_in_order(monkeypatch):
    async with driving() as (fleet, driver):
        with monkeypatch.context() as patch:
            patch.setattr(
                type(fleet.device("a").node._mesh), "has_room_for_clients", lambda *_, **__: False
            )
            await driver.do(
                ("add_to_count", "n", 5), ("set_count", "n", 1), ("obstacle", "rock"), **ROCK
            )
            await driver.do(("publish", "door/a", 1), retain=True)
            await driver.idle(2)
            assert driver.kept == 4
        await driver.do(("add_to_count", "n"))
        await driver.idle(1)
        assert (await merged(fleet, "a", "count/n"), obstacles(fleet), driver.kept) == (
            2,
            {"rock": 3},
            0,
        )
        assert retained(fleet, "door/+") == {"a": 1}


async def test_rejected_operation_is_reported_and_holds_up_nothing():
    async with driving() as (fleet, driver):
        driver.is_allowed = lambda message: "secret" not in message.topic
        await driver.do(
            ("add_to_count", "secret"), ("add_to_count", "n", "many"), ("add_to_count", "n")
        )
        assert (await merged(fleet, "a", "count/n"), driver.kept) == (1, 0)
        await driver.do(("add_to_count", "secret"))
        await driver.idle(6)
        assert not driver.kept
        assert "count/n/add was refused" in problems(fleet, "a")[0]


async def test_failing_disk_delays_confirmations_but_no_effects(monkeypatch):
    async with driving() as (fleet, driver):
        with monkeypatch.context() as patch:
            patch.setattr(type(fleet.device("a").node._commits), "is_stored", False)
            for _ in range(10):
                await driver.do(("add_to_count", "n"))
            assert (await merged(fleet, "a", "count/n"), driver.kept) == (10, 10)
        await driver.idle(6)
        assert not driver.kept


async def test_overflow_is_reported_by_the_agent_and_in_the_status(monkeypatch):
    monkeypatch.setattr(send_queue, "MESSAGES_MAX", 3)
    async with driving() as (fleet, driver):
        driver.hang()
        await driver.do(*(("put_record", "soil", key) for key in range(5)))
        await driver.connect()
        await until(lambda: problems(fleet, "a"), "the problem")
        assert (sorted(records(fleet)), driver.warnings) == (["2", "3", "4"], [send_queue.OVERFLOW])
        assert "the agent driver has dropped 2 operations" in problems(fleet, "a")[0]


@pytest.mark.slow
async def test_large_step_arrives_without_further_steps():
    async with driving() as (fleet, driver):
        report = Report("")
        for key in range(1000):
            report.put_record("soil", key)
        driver.queue.add(report.messages)
        driver.queue.flush()
        await until(lambda: not driver.kept, "the confirmation")
        assert len(records(fleet)) == 1000


async def test_poses_scans_and_repeated_reports_need_one_question_in_five_seconds():
    async def step():
        await driver.do(("obstacle", "rock"), **ROCK)
        await driver.do(("reading", "pose"), ("scan", "eye", []), ("add_to_count", "n"), id="rock")

    async with driving() as (fleet, driver):
        await step()
        values, stored = fleet.device("a").node.operation_values, []
        values.set, driver.sent = lambda *arguments: stored.append(arguments), []
        for _ in range(50):
            await step()
        assert sum(message.topic == BATCH_TOPIC for message in driver.sent) <= 2
        assert not stored
        assert driver.kept <= 1


async def test_device_that_does_not_confirm_gets_each_operation_once_and_no_batch():
    async with driving() as (fleet, driver):
        driver.hears = False
        await driver.do(("add_to_count", "n"))
        driver.sent = []
        await driver.close()
        await driver.do(("add_to_count", "n"))
        await driver.connect(confirms=False)
        await driver.do(("add_to_count", "n"))
        assert (await merged(fleet, "a", "count/n"), driver.kept, len(driver.sent)) == (3, 0, 2)
        assert "has not confirmed 1 of" in driver.warnings[0]


async def test_agent_whose_batches_are_forbidden_works_without_them():
    async with swarm("a") as fleet:
        driver = Driver(fleet)
        driver.is_allowed = lambda message: message.topic != BATCH_TOPIC
        await driver.connect()
        for _ in range(12):
            await driver.do(("add_to_count", "n"))
            driver.queue.on_signal()
        await driver.connect()
        assert (await merged(fleet, "a", "count/n"), driver.kept) == (12, 0)
        assert driver.warnings == [send_queue.FORBIDDEN]
        await driver.close()


@pytest.mark.parametrize(
    "payload", ["", "[]", '{"queue": "a/b", "round": 1, "number": 1, "now_ms": 1}']
)
@pytest.mark.slow_cases
async def test_malformed_batch_or_answer_changes_nothing(payload):
    async with driving() as (fleet, driver):
        driver.queue.on_answer(payload.encode())
        with pytest.raises(ValueError, match="is refused"):
            await send(fleet, "a", "agent/driver/batch", payload)


@pytest.mark.parametrize("answers", [True, False])
async def test_exiting_agent_waits_for_its_confirmation_or_says_what_may_be_lost(answers):
    def wait(_):
        batch = json.loads(
            next(each for each in reversed(sent) if each.topic == BATCH_TOPIC).payload
        )
        if answers:
            queue.on_answer(json.dumps(batch | {"applied": 2, "stored": 2, "resend": False}))
        else:
            queue.disconnect()

    queue, sent, report = SendQueue(print), [], Report("")
    queue._has_progressed.wait = wait
    queue.connect(lambda messages: not sent.extend(messages), confirms=True)
    report.obstacle("rock", **ROCK)
    report.add_to_count("n")
    queue.add(report.messages)
    loss = "the device has not confirmed 1 of the agent's operations, so they may be lost"
    assert queue.finish() == ("" if answers else loss)

"""A program as a member of a work queue: what it is done with, and what others get."""

import asyncio
import contextlib
import gc
import pickle
import shutil
from types import SimpleNamespace

import pytest

import flockmq
from flockmq.testing import LocalFleet, run, until
from flockmq_broker.server.clients.shared_subscriptions import subscription as shared_subscription
from tests.broker.server.clients.harness import client
from tests.support.program import DEADLINE_S

JOBS = "$share/workers/jobs/#"


async def next_payload(stream):
    return (await asyncio.wait_for(anext(stream), DEADLINE_S)).payload


async def test_message_is_done_when_the_program_asks_for_the_next_one_or_closes_the_stream():
    async with flockmq.Node("kitchen", port=0) as node:
        first = node.messages(JOBS)
        for number in range(3):
            await node.publish("jobs/1", str(number), qos=1)
        message = await asyncio.wait_for(anext(first), DEADLINE_S)
        assert message == ("jobs/1", b"0", 1, False, "kitchen")
        assert await next_payload(first) == b"1"
        first.close()
        assert [each async for each in first] == []
        second = node.messages(JOBS)
        assert await next_payload(second) == b"2"


async def test_busy_program_leaves_messages_to_idle_members():
    async with flockmq.Node("kitchen", port=0) as node:
        busy, idle = node.messages(JOBS), node.messages(JOBS)
        for number in range(4):
            await node.publish("jobs/1", str(number), qos=1)
        assert await next_payload(busy) == b"0"
        assert [await next_payload(idle) for _ in range(3)] == [b"1", b"2", b"3"]


@pytest.mark.slow
async def test_unfinished_message_of_a_dropped_stream_goes_to_an_mqtt_client():
    async with flockmq.Node("kitchen", port=0) as node:
        stream = node.messages(JOBS)
        await node.publish("jobs/1", "paint", qos=1)
        assert await next_payload(stream) == b"paint"
        async with client(SimpleNamespace(broker=node), "robot") as robot:
            await robot.subscribe(JOBS, 1)
            del stream
            gc.collect()
            assert (await robot.publish())[2] == b"paint"


@pytest.mark.parametrize("fails", [False, True])
def test_program_that_fails_is_not_done_with_its_message(fails, tmp_path):
    async def story():
        async with flockmq.Node("kitchen", port=0, state=tmp_path) as node:
            stream = node.messages(JOBS)
            for payload in ("paint", "sweep"):
                await node.publish("jobs/1", payload, qos=1)
            assert await next_payload(stream) == b"paint"
            if fails:
                raise ZeroDivisionError

    async def again():
        async with flockmq.Node("kitchen", port=0, state=tmp_path) as node:
            return await next_payload(node.messages(JOBS))

    with pytest.raises(ZeroDivisionError) if fails else contextlib.nullcontext():
        asyncio.run(story())
    assert run(again()) == (b"paint" if fails else b"sweep")


@pytest.mark.slow
async def test_job_that_fails_goes_back_to_the_queue_and_others_are_done_at_the_end_of_their_block():
    async with asyncio.timeout(DEADLINE_S):
        async with flockmq.Node("kitchen", port=0) as node:
            done, tried = [], []
            async with node.messages(JOBS) as jobs:
                for number in range(3):
                    await node.publish("jobs/1", str(number), qos=1)
                async for job in jobs:
                    with contextlib.suppress(ZeroDivisionError):
                        async with job:
                            tried.append(job.payload)
                            if tried == [b"0"]:
                                raise ZeroDivisionError
                            done.append(job.payload)
                    if len(done) == 3:
                        break
            assert tried == [b"0", b"1", b"2", b"0"]
            assert done == [b"1", b"2", b"0"]


@pytest.mark.slow
@pytest.mark.parametrize("is_cancelled", [False, True])
async def test_job_of_a_worker_that_ended_goes_to_another_although_its_stream_is_still_there(
    is_cancelled, caplog
):
    async def work(jobs):
        async for _ in jobs:
            if not is_cancelled:
                raise ZeroDivisionError
            await asyncio.sleep(DEADLINE_S)

    async def story():
        async with flockmq.Node("kitchen", port=0) as node:
            jobs = node.messages(JOBS)
            await node.publish("jobs/1", "paint", qos=1)
            worker = asyncio.create_task(work(jobs))
            await asyncio.wait([worker], timeout=0.1 if is_cancelled else DEADLINE_S)
            worker.cancel()
            assert await next_payload(node.messages(JOBS)) == b"paint"
            assert not jobs.dropped

    await story()
    assert ("a worker failed; jobs/1 goes back to its queue" in caplog.text) is not is_cancelled


async def test_block_around_a_stream_ends_it_and_a_failure_in_it_hands_the_job_back():
    async with asyncio.timeout(DEADLINE_S):
        async with flockmq.Node("kitchen", port=0) as node:
            with contextlib.suppress(ZeroDivisionError):
                async with node.messages(JOBS) as jobs:
                    await node.publish("jobs/1", "paint", qos=1)
                    await anext(jobs)
                    raise ZeroDivisionError
            assert [each async for each in jobs] == []
            assert await next_payload(node.messages(JOBS)) == b"paint"
            async with node.messages("home/#") as others:
                await node.publish("home/lamp", "on")
                async with await anext(others) as message:
                    assert message.payload == b"on"


@pytest.mark.parametrize("session", ["", "worker"])
def test_program_that_crashes_gets_its_jobs_when_it_starts_again(tmp_path, session):
    async def story(*, crashes):
        async with flockmq.Node("kitchen", port=0, state=tmp_path) as node:
            jobs = node.messages(JOBS, session=session)
            if crashes:
                for number in range(3):
                    await node.publish("jobs/1", str(number), qos=1)
                assert await next_payload(jobs) == b"0"
                raise ZeroDivisionError
            return [await next_payload(jobs) for _ in range(3)]

    with pytest.raises(ZeroDivisionError):
        run(story(crashes=True))
    assert sorted(run(story(crashes=False))) == [b"0", b"1", b"2"]


async def test_queue_collects_jobs_for_a_session_while_its_program_is_away(tmp_path, monkeypatch):
    monkeypatch.setattr(shared_subscription, "LATE_S", 0.0)

    async def story(number):
        async with flockmq.Node("kitchen", port=0, state=tmp_path) as node:
            await node.publish("jobs/1", str(number), qos=1)
            if number == 2:
                async with node.messages(JOBS, session="worker") as jobs:
                    return [await next_payload(jobs) for _ in range(2)]
            if number == 0:  # nobody has a place yet
                node.messages(JOBS, session="worker").close()
            return None

    assert [await story(number) for number in range(3)] == [None, None, [b"1", b"2"]]


@pytest.mark.parametrize(("topic_filter", "session"), [("jobs/#", "worker"), (JOBS, "Worker 1")])
async def test_session_that_does_not_fit_is_rejected(topic_filter, session):
    async with flockmq.Node("kitchen", port=0) as node:
        with pytest.raises(ValueError, match="a session needs a work queue"):
            node.messages(topic_filter, session=session)


async def test_messages_at_qos_0_wait_for_a_busy_program():
    async with flockmq.Node("kitchen", port=0) as node:
        stream = node.messages(JOBS)
        for number in range(5):
            await node.publish("jobs/1", str(number))
        assert [await next_payload(stream) for _ in range(5)] == [b"0", b"1", b"2", b"3", b"4"]


@pytest.mark.parametrize("past", ["$past/1h/jobs", "$share/robots/$past/1h/jobs"])
async def test_past_messages_are_refused_with_the_remedy(past):
    async with flockmq.Node("kitchen", port=0) as node:
        with pytest.raises(ValueError, match="only MQTT clients get; subscribe to it at"):
            node.messages(past)


@pytest.mark.parametrize("wrong", ["$share/jobs", "$share//jobs", "$share/a+/jobs"])
async def test_invalid_work_queue_is_rejected(wrong):
    async with flockmq.Node("kitchen", port=0) as node:
        with pytest.raises(ValueError, match=r"valid work queue; write \$share/NAME/FILTER"):
            node.messages(wrong)


@pytest.mark.virtual_time
async def test_job_in_a_task_of_its_own_is_not_done_when_the_next_one_is_asked_for():
    tried = []

    async def do(job):
        with contextlib.suppress(ZeroDivisionError):
            async with job:
                await asyncio.sleep(5)
                tried.append(job.payload)
                if tried == [b"0"]:
                    raise ZeroDivisionError

    async with LocalFleet("a") as fleet, fleet["a"].messages(JOBS) as jobs:
        for number in range(3):
            await fleet["a"].publish("jobs/1", str(number), qos=1)
        async with asyncio.TaskGroup() as tasks:
            for _ in range(4):
                tasks.create_task(do(await anext(jobs)))
    assert tried == [b"0", b"1", b"2", b"0"]


@pytest.mark.virtual_time
async def test_workers_that_share_a_stream_end_only_their_own_jobs():
    done = []

    async def work(jobs, *, fails):
        async for job in jobs:
            await asyncio.sleep(2 if fails else 0.1)
            if fails:
                raise ZeroDivisionError
            done.append(job.payload)

    async def story():
        async with LocalFleet("a") as fleet, fleet["a"].messages(JOBS) as jobs:
            workers = [asyncio.create_task(work(jobs, fails=not each)) for each in range(3)]
            for number in range(9):
                await fleet["a"].publish("jobs/1", str(number), qos=1)
            await until(lambda: len(done) == 9)
            jobs.close()
            await asyncio.gather(*workers, return_exceptions=True)

    await story()
    assert len(set(done)) == 9


@pytest.mark.parametrize("fails", [False, True])
@pytest.mark.virtual_time
async def test_job_whose_stream_is_closed_meanwhile_ends_with_its_block(fails):
    async with LocalFleet("a") as fleet:
        jobs, others = fleet["a"].messages(JOBS), fleet["a"].messages(JOBS)
        await fleet["a"].publish("jobs/1", "first", qos=1)
        with contextlib.suppress(ZeroDivisionError):
            async with await anext(jobs):
                jobs.close()
                with pytest.raises(TimeoutError):
                    await asyncio.wait_for(anext(others), 10)
                if fails:
                    raise ZeroDivisionError
        await asyncio.sleep(2)
        await fleet["a"].publish("jobs/1", "second", qos=1)
        assert await next_payload(others) == (b"first" if fails else b"second")


@pytest.mark.virtual_time
async def test_block_that_begins_too_late_is_named():
    async with LocalFleet("a") as fleet, fleet["a"].messages(JOBS) as jobs:
        for _ in range(2):
            await fleet["a"].publish("jobs/1", "paint", qos=1)
        first, _ = await anext(jobs), await anext(jobs)
        with pytest.warns(RuntimeWarning, match="had already ended when this block"):
            async with first:
                pass


@pytest.mark.virtual_time
async def test_jobs_that_never_wait_are_stored_as_done_one_by_one(tmp_path):
    """As with `time.sleep`, or a computation. The state folder is copied as a kill would leave it."""

    async with flockmq.Node("a", port=0, state=tmp_path / "a") as node:
        jobs = node.messages(JOBS)
        for number in range(5):
            await node.publish("jobs/1", str(number), qos=1)
        async for job in jobs:
            if job.payload == b"3":
                shutil.copytree(tmp_path / "a", tmp_path / "killed")
                break
    async with flockmq.Node("a", port=0, state=tmp_path / "killed") as node:
        assert await next_payload(node.messages(JOBS)) == b"3"


@pytest.mark.virtual_time
async def test_job_is_printed_and_pickled_as_any_message():
    async with LocalFleet("a") as fleet, fleet["a"].messages(JOBS) as jobs:
        await fleet["a"].publish("jobs/1", "paint", qos=1)
        job = await anext(jobs)
        assert repr(job).startswith("Message(topic='jobs/1'")
        assert pickle.loads(pickle.dumps(job)) == job

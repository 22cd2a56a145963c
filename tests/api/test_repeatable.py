"""A test on virtual time runs the same way each time."""

import asyncio
import os
import secrets
import socket
import subprocess
import sys
import threading
import time
import uuid
from random import Random

import pytest

import flockmq
from flockmq.testing import LocalFleet, run
from flockmq_broker.base.runtime.read_delay import STALL_NS, ReadDelay
from tests.api.repeatable_story import story
from tests.support.paths import ROOT
from tests.support.waiting import DEADLINE_S


async def draw():
    return uuid.uuid4(), secrets.token_hex(), Random().random()


async def incarnation():
    async with LocalFleet("a") as fleet:
        return fleet["a"].incarnation


def test_seed_decides_the_random_choices(monkeypatch):
    monkeypatch.delenv("FLOCKMQ_SEED", raising=False)
    first, other = run(draw()), run(draw(), seed=7)
    assert first == run(draw())
    assert set(first).isdisjoint(other)
    assert run(incarnation()) == run(incarnation()) != run(incarnation(), seed=7)
    monkeypatch.setenv("FLOCKMQ_SEED", "7")
    assert run(draw()) == other


def test_program_that_draws_without_choosing_a_seed_is_warned(monkeypatch, caplog):
    monkeypatch.delenv("FLOCKMQ_SEED", raising=False)
    run(incarnation())
    run(draw(), seed=1)
    assert "in every run" not in caplog.text
    run(draw())
    assert f"{__name__}:draw gets the same os.urandom, secrets and uuid4" in caplog.text


def test_other_threads_and_later_code_get_real_randomness():
    async def in_thread():
        return await asyncio.to_thread(os.urandom, 16)

    assert run(in_thread()) != run(in_thread())
    assert asyncio.run(draw()) != asyncio.run(draw())


def test_function_that_was_imported_during_a_run_is_random_afterwards():
    async def import_urandom():
        return os.urandom

    assert run(import_urandom())(16) != run(import_urandom())(16)


def test_failure_prints_its_seed(monkeypatch, capsys):
    async def fail():
        raise AssertionError

    monkeypatch.setenv("FLOCKMQ_SEED", "7")
    run(draw())
    assert not capsys.readouterr().err
    for seed, how in ((None, "FLOCKMQ_SEED=7"), (0, "seed=0")):
        with pytest.raises(AssertionError):
            run(fail(), seed=seed)
        assert f"failed with {how}\n" in capsys.readouterr().err


def test_seed_that_is_no_number_is_named(monkeypatch):
    monkeypatch.setenv("FLOCKMQ_SEED", "seven")
    main = draw()
    with pytest.raises(flockmq.ConfigError, match="FLOCKMQ_SEED is 'seven'; set a whole number"):
        run(main)
    main.close()


def test_thread_of_a_program_may_wait_for_the_loop():
    async def main():
        event = threading.Event()
        asyncio.get_running_loop().call_later(0.001, event.set)
        return await asyncio.to_thread(event.wait, DEADLINE_S)

    assert run(main())


@pytest.mark.long
def test_same_story_gives_the_same_messages_at_the_same_times():
    command = [sys.executable, "-c", "from tests.api.repeatable_story import main; main()"]
    here = [str(each) for each in run(story())]
    assert any("'fan', b'ON'" in each for each in here)
    assert any("'door', b'open'" in each for each in here)
    assert [str(each) for each in run(story())] == here  # no run leaves anything to the next
    for hash_seed in "12":
        environment = os.environ | {"PYTHONHASHSEED": hash_seed}
        there = subprocess.check_output(command, cwd=ROOT, env=environment, text=True)
        assert there.splitlines() == here


def test_stall_of_the_real_machine_does_not_age_a_message():
    async def story():
        with (
            socket.create_server(("127.0.0.1", 0)) as listener,
            socket.create_connection(listener.getsockname()) as sender,
            listener.accept()[0] as receiver,
        ):
            sender.send(b"x")
            # The kernel measures real time, so only a real wait ages the data. A longer one changes nothing.
            time.sleep(3 * STALL_NS / 1e9)  # noqa: ASYNC251 - this is the stall
            delay = ReadDelay()
            delay.before_packets(receiver.fileno())
            return delay.since_ns

    assert run(story()) == 0

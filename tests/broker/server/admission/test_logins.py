"""Password checks: one at a time, limited in number, and none repeated."""

import asyncio
import threading
from contextlib import suppress
from pathlib import Path

import pytest

from flockmq_broker.security.users.passwords import DUMMY_HASH
from flockmq_broker.security.users.users_file import Users, change_users
from flockmq_broker.server.admission import password_logins
from flockmq_broker.server.admission.password_logins import ClientRefusedError, PasswordLogins
from flockmq_broker.server.limits import Limits
from flockmq_broker.server.statistics import Counters
from tests.support.users import OTHER, STORED, written
from tests.support.waiting import DEADLINE_S, until


class Trials:
    """Replaces the slow password check: records the passwords, and can hold up the checks."""

    def __init__(self) -> None:
        self.tried: list[tuple[bytes, str]] = []
        self.threads: set[int] = set()
        self.door = threading.Event()
        self.door.set()
        self.under_way = 0
        self.most_under_way = 0
        self.fails = False

    def __call__(self, password: bytes, stored: str) -> bool:
        self.threads.add(threading.get_ident())
        self.under_way += 1
        self.most_under_way = max(self.most_under_way, self.under_way)
        assert self.door.wait(DEADLINE_S)
        self.under_way -= 1
        self.tried.append((password, stored))
        if self.fails:
            raise MemoryError
        return (password, stored) in {(b"right", STORED), (b"other", OTHER)}


@pytest.fixture
def trials(monkeypatch) -> Trials:
    made = Trials()
    monkeypatch.setattr(password_logins, "matches", made)
    return made


@pytest.fixture
def path(tmp_path) -> Path:
    return written(tmp_path / "users", f"anna viewer {STORED}", f"bob device {OTHER}")


def at(path: Path, **limits: float) -> tuple[PasswordLogins, Counters]:
    counters = Counters()
    quick = {"wrong_password_pauses": 0.0} | limits
    return PasswordLogins(Users(path), Limits(**quick), counters), counters


async def code(
    made: PasswordLogins, name: str, password: bytes | None, address: str = "here"
) -> int:
    """Log in, and return the code of the CONNACK."""
    try:
        async with asyncio.timeout(DEADLINE_S):
            user = await made.login(name, password, address)
    except ClientRefusedError as refused:
        return refused.code
    assert user.name == name
    return 0


async def test_only_users_with_the_right_password_can_log_in(trials, path) -> None:
    made, counters = at(path)
    assert await code(made, "anna", b"right") == 0
    assert await code(made, "bob", b"other") == 0
    assert await code(made, "anna", b"other") == 4
    assert await code(made, "carl", b"right") == 4
    assert await code(made, "anna", None) == 4
    assert counters.logins_refused == 3
    assert "anna" not in counters.last_login_refused
    assert threading.get_ident() not in trials.threads


async def test_unknown_name_takes_as_long_as_a_wrong_password(trials, path) -> None:
    made, _ = at(path)
    assert await code(made, "anna", b"guess") == await code(made, "carl", b"guess")
    assert trials.tried == [(b"guess", STORED), (b"guess", DUMMY_HASH)]


async def test_known_passwords_are_not_checked_again(trials, path) -> None:
    made, counters = at(path)
    for _ in range(3):
        assert await code(made, "anna", b"right") == 0
        assert await code(made, "anna", b"stale") == 4
        assert await code(made, "carl", b"stale") == 4
    assert len(trials.tried) == 3
    assert counters.logins_refused == 6


async def test_changed_password_replaces_the_old_one_at_once(trials, path) -> None:
    made, _ = at(path)
    assert await code(made, "anna", b"right") == 0
    assert await code(made, "anna", b"other") == 4
    with change_users(path) as content:
        content.users["anna"] = content.users["anna"]._replace(stored=OTHER)
    assert await code(made, "anna", b"right") == 4
    assert await code(made, "anna", b"other") == 0


async def test_user_removed_during_the_check_cannot_log_in(trials, path) -> None:
    made, _ = at(path)
    trials.door.clear()
    trying = asyncio.ensure_future(code(made, "anna", b"right"))
    await until(lambda: trials.under_way, "a trial")
    with change_users(path) as content:
        del content.users["anna"]
    assert await code(made, "anna", None) == 4  # and so the file was looked at
    trials.door.set()
    assert await trying == 4


async def test_passwords_are_checked_one_at_a_time_and_waiting_ones_are_limited(
    trials, path
) -> None:
    made, counters = at(path, passwords_waiting_max=4)
    trials.door.clear()
    first = asyncio.ensure_future(code(made, "anna", b"0"))
    await until(lambda: trials.under_way, "a trial")
    waiting = [asyncio.ensure_future(code(made, "anna", b"%d" % n, str(n))) for n in (1, 2, 3)]
    await asyncio.sleep(0)
    assert await code(made, "anna", b"right", "another") == 3
    assert counters.logins_put_off == 1
    trials.door.set()
    assert [await each for each in (first, *waiting)] == [4] * 4
    assert trials.most_under_way == 1
    assert await code(made, "anna", b"right", "another") == 0


async def test_one_check_serves_all_boards_with_the_same_login(trials, path) -> None:
    made, _ = at(path)
    boards = [code(made, "anna", password) for password in (b"right", b"stale") * 40]
    assert await asyncio.gather(*boards) == [0, 4] * 40
    assert len(trials.tried) == 2


async def test_many_users_behind_one_address_all_log_in_at_once(trials, tmp_path) -> None:
    names = [f"board-{number}" for number in range(100)]
    made, _ = at(written(tmp_path / "users", *(f"{name} device {STORED}" for name in names)))
    assert await asyncio.gather(*(code(made, name, b"right") for name in names)) == [0] * 100


async def test_guesses_sent_at_once_get_no_more_checks_and_crowd_out_nobody(trials, path) -> None:
    made, _ = at(
        path,
        passwords_waiting_max=10,
        passwords_burst_per_address=3,
        passwords_per_address_per_s=0.001,
    )
    guesses = [code(made, "anna", b"%d" % number) for number in range(20)]
    codes = await asyncio.gather(*guesses, code(made, "anna", b"right", "elsewhere"))
    assert codes == [4] * 3 + [3] * 17 + [0]
    assert [password for password, _ in trials.tried] == [b"0", b"right", b"1", b"2"]


async def test_address_with_too_many_wrong_passwords_is_refused_for_a_while(trials, path) -> None:
    made, counters = at(
        path, passwords_burst_per_address=3, passwords_per_address_per_s=0.001, addresses_max=10
    )
    assert await code(made, "bob", b"other") == 0
    guesses = [await code(made, "anna", b"guess %d" % number) for number in range(5)]
    assert guesses == [4, 4, 4, 3, 3]
    assert await code(made, "anna", b"right") == 3
    assert await code(made, "anna", b"guess 1") == 4  # known to be wrong
    assert await code(made, "bob", b"other") == 0  # and to be right
    assert await code(made, "anna", b"right", "elsewhere") == 0
    assert counters.logins_put_off == 3
    assert len(trials.tried) == 5


async def test_wrong_passwords_from_one_ipv6_network_count_together(trials, path) -> None:
    made, _ = at(path, passwords_burst_per_address=3, passwords_per_address_per_s=0.001)
    same = [f"2001:db8:1:2::{number:x}" for number in range(1, 6)]
    guesses = [await code(made, "anna", f"{one}".encode(), one) for one in same]
    assert guesses == [4, 4, 4, 3, 3]
    assert await code(made, "anna", b"right", "2001:db8:1:3::1") == 0


async def test_right_password_does_not_count_as_an_attempt(trials, path) -> None:
    made, _ = at(path, passwords_burst_per_address=1, passwords_per_address_per_s=0.001)
    assert await code(made, "anna", b"right") == 0
    assert await code(made, "bob", b"other") == 0
    assert await code(made, "bob", b"guess") == 4
    assert await code(made, "bob", b"guess 2") == 3


async def test_pause_after_a_wrong_password_is_a_multiple_of_its_check(
    trials, path, monkeypatch
) -> None:
    made, _ = at(path, wrong_password_pauses=4.0)
    slept = []

    async def sleep(delay_s: float) -> None:
        slept.append(delay_s)

    took_s = iter((1.0, 1.5, 10.0, 12.0, 20.0, 20.25))
    monkeypatch.setattr(password_logins.asyncio, "sleep", sleep)
    monkeypatch.setattr(password_logins, "_clock_s", lambda: next(took_s))
    assert await code(made, "anna", b"guess") == 4
    assert await code(made, "anna", b"right") == 0
    assert await code(made, "bob", b"guess") == 4
    assert slept == [2.0, 1.0]


async def test_disconnected_client_leaves_the_queue_of_checks(trials, path) -> None:
    made, _ = at(path, passwords_waiting_max=2)
    trials.door.clear()
    first = asyncio.ensure_future(code(made, "anna", b"first"))
    await until(lambda: trials.under_way, "a trial")
    gone = asyncio.ensure_future(made.login("anna", b"gone", "there"))
    await asyncio.sleep(0)
    gone.cancel()
    with suppress(asyncio.CancelledError):
        await gone
    last = asyncio.ensure_future(code(made, "anna", b"right"))
    await asyncio.sleep(0)
    first.cancel()
    trials.door.set()
    assert await last == 0
    assert [password for password, _ in trials.tried] == [b"first", b"right"]


async def test_only_wrong_passwords_count_as_attempts(trials, path) -> None:
    """Not clients that disconnect while they wait, nor checks that fail."""
    made, _ = at(path, passwords_burst_per_address=2, passwords_per_address_per_s=0.001)
    trials.door.clear()
    clients = [
        asyncio.ensure_future(code(made, *login))
        for login in (("anna", b"right"), ("bob", b"waits"))
    ]
    await until(
        lambda: trials.under_way and len(made._waiting["here"]) == 2,
        "one to be checked, and one to wait",
    )
    for client in clients:
        client.cancel()
    await asyncio.gather(*clients, return_exceptions=True)
    trials.door.set()
    await until(lambda: made._checking is None, "the end of the checks")
    trials.fails = True
    assert [await code(made, "bob", b"other") for _ in range(3)] == [3, 3, 3]
    trials.fails = False
    assert [await code(made, "bob", b"%d" % number) for number in range(3)] == [4, 4, 3]


async def test_login_without_memory_for_the_check_is_refused_and_may_be_retried(
    trials, path
) -> None:
    made, counters = at(path)
    trials.fails = True
    assert await code(made, "anna", b"right") == 3
    assert counters.last_login_refused.startswith("no memory or no thread")
    trials.fails = False
    assert await code(made, "anna", b"right") == 0


async def test_login_without_a_thread_for_the_check_is_refused_and_may_be_retried(
    trials, path, monkeypatch
) -> None:
    def refused(_):
        raise RuntimeError("can't start new thread")

    made, _ = at(path)
    with monkeypatch.context() as patch:
        patch.setattr(threading.Thread, "start", refused)
        async with asyncio.timeout(DEADLINE_S):
            assert await code(made, "anna", b"right") == 3
    assert await code(made, "anna", b"right") == 0


async def test_number_of_remembered_passwords_is_limited(trials, path, monkeypatch) -> None:
    monkeypatch.setattr(password_logins, "_CACHE_MAX", 4)
    made, _ = at(path)
    assert await code(made, "anna", b"right") == 0
    for number in range(10):
        assert await code(made, "anna", b"%d" % number, str(number)) == 4
    assert len(made._wrong) == 4
    assert await code(made, "anna", b"right") == 0
    assert len(trials.tried) == 11
    kept = b"".join((*made._right, *made._wrong))
    assert b"right" not in kept

"""Password authentication, rate-limited so that brute-force guessing costs the device little.

Decides: when a password is checked. A check is slow on purpose (`flockmq_broker/security/users/passwords.py`). Checks
run in a thread, one at a time, and a wrong password is followed by a pause of several times the check's duration. So
all guesses together get a bounded fraction of the CPU, and need 16 MiB of memory. Addresses take turns, and an address
with too many wrong passwords is refused for a while. Waiting counts against no address, so many boards behind one
address all log in after a restart. Right and wrong passwords are cached by a keyed digest, in memory only. So one check
serves all clients with the same login, guessing does not delay users who have logged in before, and a program that
repeats an old password costs nothing.

Assumes: one event loop. On failure: `ClientRefusedError` with the return code for the client. A wrong password, an
unknown name and a missing password have the same code and take the same time. A client that is rate-limited learns
nothing about its password.
"""

import asyncio
import secrets
import time
from collections import deque
from concurrent.futures import ThreadPoolExecutor
from hashlib import blake2b
from itertools import chain
from typing import NamedTuple

from flockmq_broker.base.bounded_dicts import store_newest
from flockmq_broker.base.logs import get_logger
from flockmq_broker.base.runtime.tasks import start_task
from flockmq_broker.base.token_bucket import TokenBuckets
from flockmq_broker.mqtt.client_packets import (
    REFUSED_CREDENTIALS,
    REFUSED_NOT_AUTHORIZED,
    REFUSED_UNAVAILABLE,
)
from flockmq_broker.security.users.passwords import DUMMY_HASH, matches
from flockmq_broker.security.users.users_file import USERS_MAX, User, Users
from flockmq_broker.server.limits import Limits
from flockmq_broker.server.statistics import Counters
from flockmq_broker.server.transport.addresses import network_of

logger = get_logger(__name__)

_CACHE_MAX = USERS_MAX  # entries per cache, of right and of wrong passwords
_clock_s = time.monotonic


class ClientRefusedError(Exception):
    """A client is refused with the return code `code` in the CONNACK."""

    def __init__(self, code: int = REFUSED_NOT_AUTHORIZED) -> None:
        super().__init__(code)
        self.code = code


class _PasswordCheck(NamedTuple):
    password: bytes
    stored: str
    digest: bytes
    address: str
    answer: asyncio.Future[bool]


class PasswordLogins:
    """Checks the passwords of one device's clients."""

    def __init__(self, users: Users, limits: Limits, counters: Counters) -> None:
        self.users = users
        self._limits = limits
        self._counters = counters
        self._key = secrets.token_bytes(32)
        # By digest of name and password: the stored hash that the password matched, or did not match.
        self._right: dict[bytes, str] = {}
        self._wrong: dict[bytes, str] = {}
        self._attempts = TokenBuckets(
            limits.passwords_burst_per_address,
            limits.passwords_per_address_per_s,
            limits.addresses_max,
        )
        # By network, in the order of their turns.
        self._waiting: dict[str, deque[_PasswordCheck]] = {}
        self._checking: asyncio.Task[None] | None = None
        # A dedicated thread, since the allocator retains a check's memory in every thread that has run one.
        self._thread = ThreadPoolExecutor(1, "passwords")

    async def login(self, name: str, password: bytes | None, address: str) -> User:
        """Return the user if the password is right.

        Raises:
            ClientRefusedError: The password is wrong, or cannot be checked now.
        """
        self.users.refresh()
        user = self.users.get(name)
        stored = DUMMY_HASH if user is None else user.stored
        if password is None:
            raise self._refuse(address)
        digest = blake2b(name.encode() + b"\0" + password, key=self._key, digest_size=32).digest()
        right = self._cached_result(digest, stored)
        if not (await self._check(password, stored, digest, address) if right is None else right):
            raise self._refuse(address)
        if user is None or self.users.get(name) != user:
            raise self._refuse(address)  # the user was changed during the check
        return user

    def close(self) -> None:
        """Stop checking passwords."""
        if self._checking is not None:
            self._checking.cancel()
        self._thread.shutdown(wait=False)

    async def _check(self, password: bytes, stored: str, digest: bytes, address: str) -> bool:
        loop = asyncio.get_running_loop()
        check = _PasswordCheck(password, stored, digest, address, loop.create_future())
        self._waiting.setdefault(network_of(address), deque()).append(check)
        if sum(map(len, self._waiting.values())) > self._limits.passwords_waiting_max:
            newest = max(reversed(self._waiting.values()), key=len)[-1]
            self._put_off(newest, "too many passwords are waiting to be checked")
        if self._checking is None:
            self._checking = start_task(self._run_checks(), "checking passwords")
        try:
            return await check.answer
        finally:
            self._remove(check)  # the client may have disconnected

    async def _run_checks(self) -> None:
        try:
            while self._waiting:
                network = next(iter(self._waiting))
                checks = self._waiting[network] = self._waiting.pop(network)
                if self._attempts.take(network, asyncio.get_running_loop().time()):
                    await self._run_check(checks[0], network)
                else:
                    for check in list(checks):
                        self._put_off(check, "too many wrong passwords")
        finally:
            self._checking = None

    async def _run_check(self, check: _PasswordCheck, network: str) -> None:
        """Check a password, and answer all clients that wait with the same login."""
        started_s = _clock_s()
        try:
            right = await asyncio.get_running_loop().run_in_executor(
                self._thread, matches, check.password, check.stored
            )
        # Without memory OpenSSL raises MemoryError or ValueError; without a thread the pool raises RuntimeError.
        except (MemoryError, ValueError, RuntimeError):
            self._attempts.refund(network)
            self._put_off(check, "no memory or no thread to check a password")
            return
        took_s = _clock_s() - started_s
        self._remember(check.digest, check.stored, right=right)
        for other in list(chain.from_iterable(self._waiting.values())):
            if (other.digest, other.stored) == (check.digest, check.stored):
                self._remove(other)
                if not other.answer.done():
                    other.answer.set_result(right)
        if right:
            self._attempts.refund(network)
        else:
            await asyncio.sleep(took_s * self._limits.wrong_password_pauses)

    def _put_off(self, check: _PasswordCheck, why: str) -> None:
        self._remove(check)
        if not check.answer.done():
            check.answer.set_exception(self._throttle(why, check.address))

    def _remove(self, check: _PasswordCheck) -> None:
        network = network_of(check.address)
        if check in self._waiting.get(network, ()):
            self._waiting[network].remove(check)
            if not self._waiting[network]:
                del self._waiting[network]

    def _cached_result(self, digest: bytes, stored: str) -> bool | None:
        """Return whether a login was right when it was checked against this hash; None if it is not cached."""
        if self._right.get(digest) == stored:
            return True
        return False if self._wrong.get(digest) == stored else None

    def _remember(self, digest: bytes, stored: str, *, right: bool) -> None:
        store_newest(self._right if right else self._wrong, digest, stored, _CACHE_MAX)

    def refuse_anonymous(self, address: str) -> ClientRefusedError:
        """Count a client that lacks a required user name, and return the exception to raise."""
        self._counters.logins_refused += 1
        return self._refusal(REFUSED_NOT_AUTHORIZED, f"no user name, from {address}")

    def _refuse(self, address: str) -> ClientRefusedError:
        self._counters.logins_refused += 1
        return self._refusal(REFUSED_CREDENTIALS, f"wrong user name or password, from {address}")

    def _throttle(self, why: str, address: str) -> ClientRefusedError:
        self._counters.logins_put_off += 1
        return self._refusal(REFUSED_UNAVAILABLE, f"{why}, from {address}")

    def _refusal(self, code: int, reason: str) -> ClientRefusedError:
        if reason != self._counters.last_login_refused:  # so that guessing does not fill the log
            logger.info("login refused: %s", reason)
        self._counters.last_login_refused = reason
        return ClientRefusedError(code)

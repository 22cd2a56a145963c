"""Keeps a link to one neighbour up: connects, introduces this device, waits until the link ends, and connects again.

When a cut swallows a SYN, the kernel repeats it only after 1, 3 and 7 s. So the dialler starts another attempt every
ATTEMPT_S beside those that are pending, and the first to get through becomes the link. A neighbour that is reachable
again has a link within half a second. The cost is a SYN each ATTEMPT_S for an absent neighbour, 150 bytes a second with
its answer. After ABSENT_S attempts become rarer, down to one each ATTEMPT_S_MAX, until `dial_now` is called.

While one attempt's TLS handshake runs, no further one starts: each costs both ends some 10 ms on a Pi. A neighbour that
is too busy to answer in time, say when the whole fleet boots, gets twice as long at the next attempt. Otherwise devices
that repeat their handshakes could keep each other busy for ever.

A neighbour that answers with the wrong identity, or rejects this device's, is unlikely to change that soon: after each
such refusal the pause doubles, up to UNWELCOME_S_MAX.

One that refuses or hangs up at once is tried again, and the reason is kept for the statistics.
"""

from __future__ import annotations

import asyncio
import contextlib
import ssl
from typing import TYPE_CHECKING, Final, NamedTuple

from flockmq_broker.base.files.os_errors import error_text
from flockmq_broker.base.logs import get_logger
from flockmq_broker.base.runtime.host_lookup import Lookup
from flockmq_broker.security.identity.tls import HANGS_UP, MIXED_UP, explain
from flockmq_broker.server.links.link import DialledPipe, NameTaken, Unwelcome
from flockmq_broker.server.transport.tls_handshake import shake_hands_as_client

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable
    from random import Random

    from flockmq_broker.security.trust import Trust
    from flockmq_broker.server.links.fault_switch import FaultSwitch
    from flockmq_broker.server.links.link import Neighbour, Owner

__all__ = ["Dialler", "LinkPresence"]

logger = get_logger(__name__)

CONNECT_TIMEOUT_S: Final = 2.0
"""From SYN to connection, and again from CONNECT to SUBACK. A LAN answers in milliseconds, a busy Pi in tenths of a
second, a neighbour behind a mobile network in one. Guess."""
BUSY_TIMEOUT_S: Final = 10.0
"""The longest time for each of both, with a busy neighbour. Its broker waits no longer either."""
ATTEMPT_S: Final = 0.4
"""Time between the starts of two attempts, less up to a quarter at random. With 100 ms for connecting and introducing,
a link takes half a second."""
ATTEMPT_S_MAX: Final = 5.0
ABSENT_S: Final = 120.0
"""A cut that heals within this time heals at once. After a longer one the machine is probably off. Guess."""
RARER_S: Final = 60.0
"""After ABSENT_S the interval doubles each time this passes, up to ATTEMPT_S_MAX."""
UNWELCOME_S_MAX: Final = 20.0
"""A refusal ends when a certificate is renewed, a setting corrected, or a clock set, which takes a newly booted device
up to half a minute. A handshake costs both ends some 10 ms on a Pi. Guess."""
NAME_TAKEN_S_MAX: Final = 5.0
"""The same while another device has this one's name: it may be switched off at any time, and asking is cheap."""
ATTEMPTS_MAX: Final = 8
"""Pending attempts: CONNECT_TIMEOUT_S over the shortest interval is 7."""
AGAIN_S: Final = 0.05
"""Maximum pause after a link that lasted: both ends dial again, and should not do so at the same moment."""
LIVED_S_MIN: Final = 1.0
"""A link that ends sooner counts as a failure, so that a neighbour that rejects links is not dialled in a loop."""

_DISCONNECTS: Final = f"it disconnects during the TLS handshake; {MIXED_UP}"


class LinkPresence(NamedTuple):
    """Functions that report whether there is a link to a neighbour. The dialler works while there is none."""

    has_link: Callable[[str], bool]
    """Returns whether there is a link."""
    link_lost: Callable[[str], Awaitable[None]]
    """Returns when there is none."""


class Dialler:
    """Keeps a link to one neighbour up.

    Args:
        device: This device's id.
        neighbour: The device to dial.
        owner: Receives the events of the link.
        state: Reports whether there is a link.
        fault_switch: Whether the neighbour can be reached.
        random: For jitter.
        trust: Checks the neighbour's certificate; None: plain MQTT.
    """

    def __init__(
        self,
        device: str,
        neighbour: Neighbour,
        owner: Owner,
        state: LinkPresence,
        fault_switch: FaultSwitch,
        random: Random,
        trust: Trust | None = None,
    ) -> None:
        self._trust = trust
        self.neighbour = neighbour
        self._device = device
        self._owner = owner
        self._state = state
        self._fault_switch = fault_switch
        self._random = random
        self._lookup = Lookup(neighbour.host, neighbour.port)
        self._loop = asyncio.get_running_loop()
        self._absent_since = self._loop.time()
        self._wake_up = asyncio.Event()
        self._patience_s = CONNECT_TIMEOUT_S
        """Time for a handshake, and for the introduction."""
        self._shaking_hands = 0
        """Attempts whose TLS handshake runs."""
        self._unwelcome = 0
        """Refusals in a row."""
        self._pause_s_max = UNWELCOME_S_MAX
        self.failures = 0
        """Failed attempts since the last link."""
        self.last_failure = ""

    @property
    def absent_s(self) -> float:
        """How long dialling has failed; 0 while it has not."""
        return self._loop.time() - self._absent_since if self.failures else 0.0

    def dial_now(self) -> None:
        """Try at once, and often again, if attempts had become rare: the neighbour has been seen on the network."""
        if self.absent_s > ABSENT_S:
            self._absent_since = self._loop.time()
            self._wake_up.set()

    async def run(self) -> None:
        """Dial until cancelled. A link that is up stays."""
        name = self.neighbour.name
        while True:
            if self._state.has_link(name):
                await self._state.link_lost(name)
                self._reset_failures()
            try:
                pipe = await self._connected()
                if pipe is None:
                    continue
                await self._introduced(pipe)
                up_at = self._loop.time()
                await asyncio.shield(pipe.closed)
            except (OSError, TimeoutError) as error:
                self._record_failure(error)
            else:
                if pipe.refusal is not None:
                    self._record_failure(pipe.refusal)
                elif self._loop.time() - up_at >= LIVED_S_MIN:
                    self._reset_failures()
                    await asyncio.sleep(AGAIN_S * self._random.random())
                    continue
                elif self._state.has_link(name):
                    continue  # both ends dialled, and the neighbour's link was kept
                else:
                    self._record_failure(
                        OSError("it closes the link as soon as it is up; see the neighbour's log")
                    )
            await asyncio.sleep(self._pause_s())

    async def _connected(self) -> DialledPipe | None:
        """Return the first of overlapping attempts that gets through; None if another link came up meanwhile.

        Raises:
            Unwelcome: It got through, and one end rejected the other's identity.
        """
        attempts: set[asyncio.Task[None]] = set()
        through: list[DialledPipe | Unwelcome] = []
        chosen: DialledPipe | None = None
        try:
            while not self._state.has_link(self.neighbour.name):
                if len(attempts) < ATTEMPTS_MAX and not self._shaking_hands:
                    task = self._loop.create_task(self._attempt(through))
                    attempts.add(task)
                    task.add_done_callback(attempts.discard)
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(self._interval_s()):
                        await self._wake_up.wait()
                self._wake_up.clear()
                if through:
                    first = through.pop(0)
                    if isinstance(first, Unwelcome):
                        raise first
                    chosen = first
                    break
        finally:
            for task in attempts:
                task.cancel()
            for pipe in through:
                if isinstance(pipe, DialledPipe):
                    pipe.abandon()
            try:
                await asyncio.gather(*attempts, return_exceptions=True)
            except asyncio.CancelledError:
                if chosen is not None:
                    chosen.abandon()
                raise
        return chosen

    async def _attempt(self, through: list[DialledPipe | Unwelcome]) -> None:
        pipe = DialledPipe(self._device, self.neighbour.name, self._owner, self._trust)
        context = self._trust.client if self._trust is not None else None
        answered = False

        def on_answer() -> None:
            nonlocal answered
            if not answered:  # the host may have several addresses
                answered = True
                self._shaking_hands += 1
            limit.reschedule(self._loop.time() + self._patience_s)

        try:
            async with asyncio.timeout(CONNECT_TIMEOUT_S) as limit:
                if self.neighbour.name in self._fault_switch.silenced:
                    await asyncio.sleep(CONNECT_TIMEOUT_S + 1)
                if context is None:
                    await self._lookup.connect(lambda: pipe, None, on_answer=on_answer)
                else:
                    plain = await self._lookup.connect(asyncio.Protocol, None, on_answer=on_answer)
                    await shake_hands_as_client(plain, context, pipe)
        except ssl.SSLError as error:
            pipe.abandon()
            if self._trust is not None:
                self._trust.refuse_handshake(error, self.neighbour.name)
            if isinstance(error, HANGS_UP):
                self._record_failure(OSError(_DISCONNECTS))
                return
            through.append(Unwelcome(explain(error)))
            self._wake_up.set()
        except (OSError, TimeoutError, ValueError, OverflowError) as error:
            pipe.abandon()
            if answered and isinstance(error, TimeoutError):
                self._wait_longer()
            disconnects = context is not None and isinstance(error, ConnectionResetError)
            self._record_failure(OSError(_DISCONNECTS) if disconnects else error)
        except BaseException:
            pipe.abandon()
            raise
        else:
            through.append(pipe)
            self._wake_up.set()
        finally:
            self._shaking_hands -= answered

    async def _introduced(self, pipe: DialledPipe) -> None:
        try:
            async with asyncio.timeout(self._patience_s):
                pipe.introduce()
                await pipe.ready
        except TimeoutError:
            pipe.abandon()
            self._wait_longer()
            raise
        except BaseException:
            pipe.abandon()
            raise

    def _wait_longer(self) -> None:
        """Give a busy neighbour more time at the next attempt."""
        self._patience_s = min(2 * self._patience_s, BUSY_TIMEOUT_S)

    def _interval_s(self) -> float:
        late_s = max(0.0, self.absent_s - ABSENT_S)
        ceiling = min(ATTEMPT_S_MAX, ATTEMPT_S * 2 ** min(10.0, late_s / RARER_S))
        return ceiling * (1 - self._random.random() / 4)

    def _pause_s(self) -> float:
        if not self._unwelcome:
            return self._interval_s()
        pause_s = min(self._pause_s_max, ATTEMPT_S * 2.0 ** min(10, self._unwelcome))
        return pause_s * (1 - self._random.random() / 4)

    def _reset_failures(self) -> None:
        self.failures = self._unwelcome = 0
        self._patience_s = CONNECT_TIMEOUT_S
        self._absent_since = self._loop.time()

    def _record_failure(self, error: Exception) -> None:
        self.failures += 1
        self._unwelcome = self._unwelcome + 1 if isinstance(error, Unwelcome) else 0
        self._pause_s_max = NAME_TAKEN_S_MAX if isinstance(error, NameTaken) else UNWELCOME_S_MAX
        reason = error_text(error)
        if reason != self.last_failure:
            self.last_failure = reason
            logger.info("%s: no link to %s yet: %s", self._device, self.neighbour.name, reason)

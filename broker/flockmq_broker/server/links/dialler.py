"""Keeps a link to one neighbour up: connects, introduces this device, waits until the link ends, and reconnects.

When a network cut swallows a SYN, the kernel repeats it only after 1, 3 and 7 s. So the dialler starts another attempt
every ATTEMPT_S in addition to the pending ones, and the first to get through becomes the link. A neighbour that is
reachable again has a link within half a second. For an absent neighbour this costs one SYN per ATTEMPT_S, 150 bytes a
second with its answer. After ABSENT_S, attempts back off to one per ATTEMPT_S_MAX, until `dial_now` is called.

No attempt starts while another's TLS handshake is running, since each costs both ends some 10 ms on a Pi. A neighbour
that is too busy to answer in time, say when the whole fleet boots, gets twice the timeout at the next attempt.
Otherwise devices that repeat their handshakes could keep each other busy for ever.

A neighbour that presents the wrong identity, or rejects this device's, is unlikely to change soon: after each such
refusal the back-off doubles, up to REFUSED_BACKOFF_S_MAX.

A neighbour that refuses the TCP connection or hangs up at once is retried, and the reason is kept for the statistics.
"""

from __future__ import annotations

import asyncio
import ssl
from typing import TYPE_CHECKING, Final, NamedTuple

from flockmq_broker.base.files.os_errors import error_text
from flockmq_broker.base.logs import get_logger
from flockmq_broker.base.runtime.host_lookup import HostLookup
from flockmq_broker.base.runtime.tasks import start_task
from flockmq_broker.base.runtime.time_limits import time_limit, wait_for_event
from flockmq_broker.security.identity.tls import DISCONNECT_ERRORS, PORTS_MIXED_UP_HINT, explain
from flockmq_broker.server.links.link import DialledPipe, DuplicateNodeIdError, Unwelcome
from flockmq_broker.server.links.port_notice import ask_ports
from flockmq_broker.server.transport.tls_handshake import client_handshake

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable
    from random import Random

    from flockmq_broker.security.trust import Trust
    from flockmq_broker.server.links.fault_switch import FaultSwitch
    from flockmq_broker.server.links.link import Neighbour, Owner

logger = get_logger(__name__)

CONNECT_TIMEOUT_S: Final = 2.0
"""Timeout from SYN to connection, and again from CONNECT to SUBACK. A LAN answers in milliseconds, a busy Pi in tenths
of a second, and a neighbour behind a mobile network in one second. The value is an estimate."""
BUSY_TIMEOUT_S: Final = 10.0
"""The maximum of each of these timeouts, for a busy neighbour. The neighbour's broker waits no longer either."""
ATTEMPT_S: Final = 0.4
"""Time between the starts of two attempts, less up to a quarter at random. With 100 ms for connecting and introducing,
a link takes half a second."""
ATTEMPT_S_MAX: Final = 5.0
ABSENT_S: Final = 120.0
"""Outage after which attempts back off. A shorter cut heals at once; after a longer one the machine is probably off.
The value is an estimate."""
RARER_S: Final = 60.0
"""After ABSENT_S, the interval between attempts doubles once per this period, up to ATTEMPT_S_MAX."""
REFUSED_BACKOFF_S_MAX: Final = 20.0
"""Maximum back-off after a refusal. A refusal ends when a certificate is renewed, a setting corrected, or a clock set,
which takes a newly booted device up to half a minute. A handshake costs both ends some 10 ms on a Pi. The value is an
estimate."""
NAME_TAKEN_S_MAX: Final = 5.0
"""Maximum back-off while another device has this node's id. That device may be switched off at any time, and retrying
is cheap."""
ATTEMPTS_MAX: Final = 8
"""Maximum pending attempts. CONNECT_TIMEOUT_S divided by the shortest interval is 7."""
AGAIN_S: Final = 0.05
"""Maximum jitter before redialling after a stable link: both ends dial again, and should not do so at the same moment.
"""
LIVED_S_MIN: Final = 1.0
"""Minimum lifetime of a stable link. A shorter one is a failure, so that a neighbour that rejects links is not dialled
in a tight loop."""

_STALLS: Final = "no answer in the TLS handshake; it is busy, or the path drops large packets (MTU)"
_DISCONNECTS: Final = f"it disconnects during the TLS handshake; {PORTS_MIXED_UP_HINT}"


class LinkPresence(NamedTuple):
    """Functions that report whether there is a link to a neighbour. The dialler works while there is none."""

    has_link: Callable[[str], bool]
    """Returns whether there is a link to the neighbour."""
    link_lost: Callable[[str], Awaitable[None]]
    """Waits until there is no link to the neighbour."""
    pause: Callable[[str], tuple[float, str] | None]
    """Returns for how many seconds the neighbour is not to be dialled, and why (`outdated.py`); None if it may be."""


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
        self._lookup = HostLookup(neighbour.host, neighbour.port)
        self._loop = asyncio.get_running_loop()
        self._absent_since = self._loop.time()
        self._wake_up = asyncio.Event()
        self._timeout_s = CONNECT_TIMEOUT_S
        """The current timeout for a handshake, and for the introduction."""
        self._handshakes = 0
        """The number of attempts whose TLS handshake is running."""
        self._refusals = 0
        """The number of consecutive refusals."""
        self._pause_s_max = REFUSED_BACKOFF_S_MAX
        self.failures = 0
        """Failed attempts since the last link."""
        self.last_failure = ""

    @property
    def absent_s(self) -> float:
        """How long dialling has been failing; 0 if it is not failing."""
        return self._loop.time() - self._absent_since if self.failures else 0.0

    def dial_now(self) -> None:
        """Reset the back-off and dial at once, since the neighbour has been seen on the network."""
        if self.absent_s > ABSENT_S:
            self._absent_since = self._loop.time()
            self._wake_up.set()

    async def run(self) -> None:
        """Dial until cancelled. Cancelling leaves an established link up."""
        name = self.neighbour.name
        while True:
            if self._state.has_link(name):
                await self._state.link_lost(name)
                self._reset_failures()
            if pause := self._state.pause(name):
                pause_s, reason = pause
                self._record_failure(OSError(reason))
                await asyncio.sleep(pause_s)
                continue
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
                elif self._state.has_link(name) or self._state.pause(name):
                    continue  # both ends dialled and the neighbour's link was kept, or this end has closed the link
                else:
                    self._record_failure(
                        OSError("it closes the link as soon as it is up; see the neighbour's log")
                    )
            await asyncio.sleep(self._pause_s())

    async def _connected(self) -> DialledPipe | None:
        """Return the first of the overlapping attempts that connects; None if another link came up meanwhile.

        Raises:
            Unwelcome: An attempt connected, but one end rejected the other's identity.
        """
        attempts: set[asyncio.Task[None]] = set()
        results: list[DialledPipe | Unwelcome] = []
        chosen: DialledPipe | None = None
        try:
            while not self._state.has_link(self.neighbour.name):
                if len(attempts) < ATTEMPTS_MAX and not self._handshakes:
                    task = start_task(self._attempt(results), f"{self._device} dialling")
                    attempts.add(task)
                    task.add_done_callback(attempts.discard)
                await wait_for_event(self._wake_up, self._interval_s())
                self._wake_up.clear()
                if results:
                    first = results.pop(0)
                    if isinstance(first, Unwelcome):
                        raise first
                    chosen = first
                    break
        finally:
            for task in attempts:
                task.cancel()
            for pipe in results:
                if isinstance(pipe, DialledPipe):
                    pipe.abandon()
            try:
                await asyncio.gather(*attempts, return_exceptions=True)
            except asyncio.CancelledError:
                if chosen is not None:
                    chosen.abandon()
                raise
        return chosen

    async def _attempt(self, results: list[DialledPipe | Unwelcome]) -> None:
        pipe = DialledPipe(self._device, self.neighbour.name, self._owner, self._trust)
        context = self._trust.client if self._trust is not None else None
        answered = False

        def on_answer() -> None:
            nonlocal answered
            if not answered:  # the host may have several addresses
                answered = True
                self._handshakes += 1
            limit.reschedule(self._loop.time() + self._timeout_s)

        try:
            async with time_limit(CONNECT_TIMEOUT_S) as limit:
                if self.neighbour.name in self._fault_switch.silenced:
                    await asyncio.sleep(CONNECT_TIMEOUT_S + 1)
                if context is None:
                    await self._lookup.connect(lambda: pipe, None, on_answer=on_answer)
                else:
                    plain = await self._lookup.connect(asyncio.Protocol, None, on_answer=on_answer)
                    await client_handshake(plain, context, pipe)
        except ssl.SSLError as error:
            pipe.abandon()
            if self._trust is not None:
                self._trust.refuse_handshake(error, self.neighbour.name)
            if isinstance(error, DISCONNECT_ERRORS):
                self._record_failure(OSError(_DISCONNECTS))
                return
            results.append(Unwelcome(await self._explain(error)))
            self._wake_up.set()
        except (OSError, TimeoutError, ValueError, OverflowError) as error:
            pipe.abandon()
            if answered and isinstance(error, TimeoutError):
                self._double_timeout()
                if context is not None:
                    self._record_failure(OSError(_STALLS))
                    return
            disconnects = context is not None and isinstance(error, ConnectionResetError)
            self._record_failure(OSError(_DISCONNECTS) if disconnects else error)
        except BaseException:
            pipe.abandon()
            raise
        else:
            results.append(pipe)
            self._wake_up.set()
        finally:
            self._handshakes -= answered

    async def _explain(self, error: ssl.SSLError) -> str:
        """Return why a handshake has failed. A port that has answered in plain text is asked whether it is amqtt's."""
        reason, (name, host, port) = explain(error), self.neighbour
        if PORTS_MIXED_UP_HINT in reason and (
            notice := await ask_ports(host, port, self._timeout_s)
        ):
            return notice.advice(name)
        return reason

    async def _introduced(self, pipe: DialledPipe) -> None:
        try:
            async with time_limit(self._timeout_s):
                pipe.introduce()
                await pipe.ready
        except TimeoutError:
            pipe.abandon()
            self._double_timeout()
            raise
        except BaseException:
            pipe.abandon()
            raise

    def _double_timeout(self) -> None:
        """Give a busy neighbour more time at the next attempt."""
        self._timeout_s = min(2 * self._timeout_s, BUSY_TIMEOUT_S)

    def _interval_s(self) -> float:
        late_s = max(0.0, self.absent_s - ABSENT_S)
        ceiling = min(ATTEMPT_S_MAX, ATTEMPT_S * 2 ** min(10.0, late_s / RARER_S))
        return ceiling * (1 - self._random.random() / 4)

    def _pause_s(self) -> float:
        if not self._refusals:
            return self._interval_s()
        pause_s = min(self._pause_s_max, ATTEMPT_S * 2.0 ** min(10, self._refusals))
        return pause_s * (1 - self._random.random() / 4)

    def _reset_failures(self) -> None:
        self.failures = self._refusals = 0
        self._timeout_s = CONNECT_TIMEOUT_S
        self._absent_since = self._loop.time()

    def _record_failure(self, error: Exception) -> None:
        self.failures += 1
        self._refusals = self._refusals + 1 if isinstance(error, Unwelcome) else 0
        self._pause_s_max = (
            NAME_TAKEN_S_MAX if isinstance(error, DuplicateNodeIdError) else REFUSED_BACKOFF_S_MAX
        )
        reason = error_text(error)
        if reason != self.last_failure:
            self.last_failure = reason
            logger.info("%s: no link to %s yet: %s", self._device, self.neighbour.name, reason)

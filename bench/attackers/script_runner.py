"""Runs many connections of one attacker, each following a script, within a share of a core.

After each step of a script the process sleeps until its CPU time, including the kernel's on its behalf, is within
SHARE of the time since the window began. So each attacker has a fifth of a core, however cheap or expensive one attempt
is.

A script is a generator that yields what it waits for. It starts again when it ends or when the other side closes the
connection. Connections come from many addresses of 127.0.0.0/8 in turn, like those of an attacker with a whole network.
Expects devices on loopback. A failed attempt is counted by its error, and the next one starts.
"""

from __future__ import annotations

import errno
import itertools
import selectors
import socket
import ssl
import struct
import time
from collections import Counter
from collections.abc import Callable, Generator
from typing import TYPE_CHECKING, Final, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Iterator

__all__ = [
    "READ",
    "SHARE",
    "WRITE",
    "CpuLimit",
    "Script",
    "ScriptRunner",
    "Wait",
    "dial",
    "read",
    "shake_hands",
]

SHARE: Final = 0.2
"""The fraction of a CPU core that one attacker may use."""
_IDLE_S: Final = 0.002
"""Longest wait between two checks for ready sockets."""
_ADDRESSES: Final = 250
_BIND_NO_PORT: Final = 24
"""IP_BIND_ADDRESS_NO_PORT: the kernel chooses the port together with the destination, so ports do not run out."""


class Wait(NamedTuple):
    """The socket event or delay that a script waits for."""

    sock: socket.socket | None
    events: int
    seconds: float = 0.0
    """How long to wait if there is no socket."""


READ: Final = selectors.EVENT_READ
WRITE: Final = selectors.EVENT_WRITE
Script = Generator[Wait, None, None]


class CpuLimit:
    """Keeps this process within SHARE of a core."""

    def __init__(self) -> None:
        self.restart()

    def restart(self) -> None:
        """Start a window."""
        self._began_s, self._used_s = time.monotonic(), time.process_time()

    @property
    def share(self) -> float:
        """Share of a core used since the window began."""
        return (time.process_time() - self._used_s) / max(time.monotonic() - self._began_s, 1e-9)

    @property
    def sleep_s(self) -> float:
        """Seconds to sleep now; negative for none."""
        used_s = time.process_time() - self._used_s
        return used_s / SHARE - (time.monotonic() - self._began_s)


class ScriptRunner:
    """Runs a script on each of many connections.

    Args:
        script: Creates a script.
        width: Number of simultaneous connections.
    """

    def __init__(self, script: Callable[[], Script], width: int) -> None:
        self._script = script
        self._width = width
        self._selector = selectors.DefaultSelector()
        self._waiting: list[tuple[float, Script]] = []
        self._running = 0
        self.attempts = 0
        self.errors: Counter[str] = Counter()
        self.limit = CpuLimit()

    def run(self, seconds: float) -> float:
        """Run for this long, then close everything. Return the share of a core that was used."""
        self.limit.restart()
        ends_s = time.monotonic() + seconds
        while (now_s := time.monotonic()) < ends_s:
            sleep_s = self.limit.sleep_s
            if sleep_s > 0:
                time.sleep(min(sleep_s, ends_s - now_s))  # blocks only this process
                continue
            if self._running < self._width:
                self._running += 1
                self.attempts += 1
                self._step(self._script())
            self._resume(now_s)
            waits_s = 0.0 if self._running < self._width else _IDLE_S
            for key, _ in self._selector.select(waits_s):
                self._selector.unregister(key.fileobj)
                self._step(key.data)
                if self.limit.sleep_s > _IDLE_S:
                    break
        share = self.limit.share
        self._close()
        return share

    def _resume(self, now_s: float) -> None:
        due = [script for at_s, script in self._waiting if at_s <= now_s]
        if due:
            self._waiting = [entry for entry in self._waiting if entry[0] > now_s]
        for script in due:
            self._step(script)

    def _step(self, script: Script) -> None:
        try:
            wait = next(script)
        except StopIteration:
            self._running -= 1
        except (OSError, EOFError) as error:
            self.errors[_name(error)] += 1
            self._running -= 1
        else:
            if wait.sock is None:
                self._waiting.append((time.monotonic() + wait.seconds, script))
            else:
                self._selector.register(wait.sock, wait.events, script)

    def _close(self) -> None:
        waiting = [key.data for key in self._selector.get_map().values()]
        for script in (*waiting, *(script for _, script in self._waiting)):
            script.close()
        self._selector.close()
        self._selector = selectors.DefaultSelector()
        self._waiting, self._running = [], 0


def _name(error: Exception) -> str:
    return getattr(error, "reason", None) or type(error).__name__


def addresses(block: int) -> Iterator[str]:
    """Yield the loopback addresses of one attacker, again and again."""
    return itertools.cycle([f"127.{block}.0.{number}" for number in range(1, _ADDRESSES + 1)])


def dial(port: int, source: str) -> Generator[Wait, None, socket.socket]:
    """Connect from an address. The connection is reset when closed, so that it leaves nothing behind."""
    sock = socket.socket()
    try:
        sock.setblocking(False)  # noqa: FBT003 - the socket module's own
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        sock.setsockopt(socket.IPPROTO_IP, _BIND_NO_PORT, 1)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        sock.bind((source, 0))
        if sock.connect_ex(("127.0.0.1", port)) == errno.EINPROGRESS and not _is_connected(sock):
            yield Wait(sock, WRITE)
            sock.getpeername()  # raises if there is no connection
    except BaseException:
        sock.close()
        raise
    return sock


def _is_connected(sock: socket.socket) -> bool:
    """Return whether the socket is connected already; on loopback it is, unless the accept queue is full."""
    try:
        sock.getpeername()
    except OSError:
        return False
    return True


def shake_hands(
    sock: socket.socket, context: ssl.SSLContext
) -> Generator[Wait, None, ssl.SSLSocket]:
    """Start TLS on a connection."""
    secured = context.wrap_socket(sock, do_handshake_on_connect=False)
    try:
        while True:
            try:
                secured.do_handshake()
            except ssl.SSLWantReadError:
                yield Wait(secured, READ)
            else:
                return secured
    except BaseException:
        secured.close()
        raise


def read(sock: socket.socket, size_bytes: int = 65_536) -> Generator[Wait, None, bytes]:
    """Return the next data; raise EOFError when the other side has closed."""
    while True:
        try:
            data = sock.recv(size_bytes)
        except (ssl.SSLWantReadError, BlockingIOError):
            yield Wait(sock, READ)
        else:
            if not data:
                raise EOFError
            return data


def write(sock: socket.socket, data: bytes) -> Generator[Wait, None, None]:
    """Send all data."""
    view = memoryview(data)
    while view:
        try:
            view = view[sock.send(view) :]
        except (ssl.SSLWantWriteError, BlockingIOError):
            yield Wait(sock, WRITE)

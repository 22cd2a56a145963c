"""One radio channel that all processes share: the loopback of a network namespace, with a limited rate.

Every packet crosses the channel once, as between neighbours that hear each other. None is lost unless the queue is
full. Needs root and iproute2.
"""

from __future__ import annotations

import subprocess
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Final

from bench.common.processes import BenchFailed, program
from bench.radio import namespaces
from bench.radio.air import GOOD_MBIT_S

if TYPE_CHECKING:
    from collections.abc import Iterator

__all__ = ["missing", "shaped_loopback"]

_SETUP: Final = (
    "ip link set lo up mtu 1500 gso_max_size 1500",
    "ip route replace local 127.0.0.1 dev lo table local congctl cubic",
    f"tc qdisc replace dev lo root tbf rate {GOOD_MBIT_S:g}mbit burst 8kb latency 100ms",
)
"""Packets of a radio's size, Linux's default congestion control, and a queue of 100 ms."""


def missing() -> str | None:
    """Return why the channel cannot be created here; None if it can."""
    return namespaces.missing() if program("tc") else "needs tc: apt install iproute2"


@contextmanager
def shaped_loopback() -> Iterator[None]:
    """Put this thread on the channel, with the processes that it starts meanwhile. Raises BenchFailed."""
    with Path("/proc/thread-self/ns/net").open("rb") as home:
        namespaces.enter_new()
        try:
            for name, *arguments in map(str.split, _SETUP):
                command = [str(program(name)), *arguments]
                done = subprocess.run(command, capture_output=True, text=True, check=False)
                if done.returncode:
                    raise BenchFailed(f"{name} cannot shape the radio: {done.stderr.strip()}")
            yield
        finally:
            namespaces.enter(f"/proc/self/fd/{home.fileno()}")

"""Machines on one bridge, each in an unnamed network namespace. The packets between them can be captured and dropped.

The namespaces have no connection to the host's network, and end with the last process in them. The process that makes
a lab leaves the host's network for good. Needs root, iproute2 and nftables.
"""

from __future__ import annotations

import math
import socket
import struct
import subprocess
import time
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING, Final

from bench.common.processes import BenchFailed, program
from bench.radio import namespaces
from bench.rovers.traffic import Transfer, segments
from bench.warehouse.packets import MTU_BYTES, TCP_BYTES

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator
    from contextlib import AbstractContextManager

__all__ = ["Capture", "Lab", "address_of", "missing"]

_NETWORK: Final = "192.0.2."
_FIRST_HOST: Final = 10
_ETH_P_ALL: Final = 3
_ETH_P_IP: Final = 0x800
_SO_RCVBUFFORCE: Final = 33
_SO_TIMESTAMPNS: Final = 35
_SOL_PACKET: Final = 263
_PACKET_IGNORE_OUTGOING: Final = 23
CAPTURE_BYTES: Final = 1 << 29
"""The kernel keeps the packets until the end of the capture. This is enough for 500,000."""
_TUNING: Final = "rto_min 5ms"
"""Replaces the 200 ms that Linux's TCP waits at least before it retransmits."""
_MACHINE: Final = """\
link set lo up
link add eth0 type veth peer name port{machine} netns {bridge}
link set eth0 addrgenmode none
address add {address}/24 dev eth0 noprefixroute
link set eth0 up
route add {network}0/24 dev eth0 congctl cubic {tuning}
route add default dev eth0
"""
_FILTER: Final = """\
table bridge lab {{
    set cut_off {{ type ifname; flags timeout; }}
    chain forward {{ type filter hook forward priority 0; {rules} }}
}}
"""


def missing() -> str | None:
    """Return why no lab can be made here; None if one can."""
    return namespaces.missing() or (None if program("nft") else "needs nft: apt install nftables")


def address_of(machine: int) -> str:
    """Return a machine's IP address."""
    return f"{_NETWORK}{_FIRST_HOST + machine}"


def _run(name: str, *arguments: str, commands: str) -> None:
    subprocess.run([str(program(name)), *arguments, "-"], input=commands, text=True, check=True)


class Lab:
    """Some machines, numbered from 0. If they are `tuned`, all their TCP connections retransmit early."""

    def __init__(self, machines: int, *, tuned: bool = False) -> None:
        self._bridge, self._paths = namespaces.enter_new(), []
        _run("ip", "-batch", commands="link add br0 up type bridge mcast_snooping 0\n")
        for machine in range(machines):
            self._paths.append(namespaces.enter_new())
            commands = _MACHINE.format(
                machine=machine,
                bridge=self._bridge,
                address=address_of(machine),
                network=_NETWORK,
                tuning=_TUNING if tuned else "",
            )
            _run("ip", "-batch", commands=commands)
            namespaces.enter(self._bridge)
            _run("ip", "-batch", commands=f"link set port{machine} master br0 up\n")

    @contextmanager
    def inside(self, machine: int) -> Iterator[None]:
        """Let this thread open its sockets and start its processes on a machine."""
        namespaces.enter(self._paths[machine])
        try:
            yield
        finally:
            namespaces.enter(self._bridge)

    def losing(self, rovers: int, fraction: float) -> AbstractContextManager[None]:
        """Let the first machines' radios drop packets, so that a path between two of them loses `fraction`.

        Such a path crosses two radios, whether it is direct or leads through a wired broker.
        """
        per_million = round(1e6 * (1 - math.sqrt(1 - fraction)))
        ports = ", ".join(f"port{each}" for each in range(rovers))
        at_random = f"{{ {ports} }} numgen random mod 1000000 < {per_million}"
        return _dropping(f"iifname {at_random}", f"oifname {at_random}")

    def silencing(self, one: int, other: int) -> AbstractContextManager[None]:
        """Drop all packets between two machines."""
        ports = f"{{ port{one}, port{other} }}"
        return _dropping(f"iifname {ports} oifname {ports}")

    def separating(self, machines: Iterable[int]) -> AbstractContextManager[None]:
        """Drop all packets between these machines and the others."""
        ports = "{ " + ", ".join(f"port{each}" for each in machines) + " }"
        return _dropping(
            f"iifname {ports} oifname != {ports}", f"iifname != {ports} oifname {ports}"
        )

    @contextmanager
    def outages(self, seconds: float) -> Iterator[Callable[[int], None]]:
        """Yield a function that cuts a machine off for `seconds`, without blocking. The kernel ends each outage."""
        commands: list[subprocess.Popen[bytes]] = []

        def cut_off(machine: int) -> None:
            add = (
                f"add element bridge lab cut_off {{ port{machine} timeout {1e3 * seconds:.0f}ms }}"
            )
            commands.append(subprocess.Popen([str(program("nft")), add]))

        with _dropping("iifname @cut_off", "oifname @cut_off"):
            yield cut_off
            if failed := sum(each.wait() != 0 for each in commands):
                raise BenchFailed(f"nft could not begin {failed} outages")


@contextmanager
def _dropping(*matches: str) -> Iterator[None]:
    """Let the bridge drop the IP packets that fit one of these expressions of nftables."""
    rules = " ".join(f"ether type ip {each} drop;" for each in matches)
    _run("nft", "-f", commands=_FILTER.format(rules=rules))
    yield
    _run("nft", "-f", commands="delete table bridge lab\n")


class Capture:
    """The IP packets that enter the bridge from now on. Machines beyond the first `rovers` count as wired."""

    def __init__(self, rovers: int) -> None:
        self._rovers = rovers
        tap = self._tap = socket.socket(
            socket.AF_PACKET, socket.SOCK_DGRAM, socket.htons(_ETH_P_ALL)
        )
        tap.setsockopt(socket.SOL_SOCKET, _SO_RCVBUFFORCE, CAPTURE_BYTES)
        tap.setsockopt(socket.SOL_SOCKET, _SO_TIMESTAMPNS, 1)
        tap.setsockopt(_SOL_PACKET, _PACKET_IGNORE_OUTGOING, 1)
        tap.setblocking(False)  # noqa: FBT003 - it takes no keyword
        self._began_s = time.time()

    def end(self) -> tuple[list[Transfer], float]:
        """Return the packets, and the length of the capture in seconds."""
        seconds, transfers = time.time() - self._began_s, list[Transfer]()
        with self._tap, suppress(BlockingIOError):
            while True:
                header, stamps, _, (interface, protocol, *_) = self._tap.recvmsg(20, 64)
                whole_s, ns = struct.unpack("ll", stamps[0][2])
                at_s = whole_s + ns / 1e9 - self._began_s
                # The kernel takes a moment to begin stamping. The packets before that have the time of this call.
                if at_s > seconds and transfers:
                    break
                if 0 <= at_s <= seconds and protocol == _ETH_P_IP and interface.startswith("port"):
                    size, *ends = struct.unpack("!2xH8x4s4s", header)
                    sender, receiver = map(self._rover_at, ends)
                    # The kernel leaves it to the interface to split a long write.
                    sizes = segments(size - TCP_BYTES) if size > MTU_BYTES else [size]
                    transfers += [Transfer(at_s, sender, receiver, each) for each in sizes]
        return transfers, seconds

    def _rover_at(self, address: bytes) -> int | None:
        machine = address[3] - _FIRST_HOST
        is_rover = 0 <= machine < self._rovers and socket.inet_ntoa(address).startswith(_NETWORK)
        return machine if is_rover else None

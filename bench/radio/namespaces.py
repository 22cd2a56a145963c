"""Machines as unnamed network namespaces with one TAP interface each.

They have no connection to the host's network, and end with the last process in them. Needs root, iproute2 and
/dev/net/tun.
"""

from __future__ import annotations

import ctypes
import fcntl
import os
import struct
import subprocess
from pathlib import Path
from typing import Final

from bench.common.processes import program

__all__ = ["CAMERA_ADDRESS", "ROBOT_ADDRESS", "create", "enter", "enter_new", "missing"]

CAMERA_ADDRESS: Final = "192.0.2.1"
ROBOT_ADDRESS: Final = "192.0.2.2"

_TUN: Final = "/dev/net/tun"
_CLONE_NEWNET: Final = 0x40000000
_TUNSETIFF: Final = 0x400454CA
_TAP_WITHOUT_HEADER: Final = 0x1002
_SETUP: Final = """\
link set lo up
link set wlan0 addrgenmode none
link set wlan0 up
address add {address}/24 dev wlan0 noprefixroute
route add 192.0.2.0/24 dev wlan0 congctl cubic
"""
"""CUBIC is Linux's default, which a host may have changed."""
_LIBC: Final = ctypes.CDLL(None, use_errno=True)


def missing() -> str | None:
    """Return why namespaces cannot be created here; None if they can."""
    ip, unshare = program("ip"), program("unshare")
    if ip is None or unshare is None:
        return "needs ip and unshare: apt install iproute2 util-linux"
    trial = [unshare, "--net", ip, "tuntap", "add", "mode", "tap"]
    if subprocess.run(trial, capture_output=True, check=False).returncode:
        return f"needs network namespaces and {_TUN}: run it as root, and outside of a container"
    return None


def create(address: str) -> tuple[str, int]:
    """Move this thread into a new namespace. Return its path for `enter`, and the descriptor of its interface."""
    path = enter_new()
    tap = os.open(_TUN, os.O_RDWR | os.O_NONBLOCK)
    fcntl.ioctl(tap, _TUNSETIFF, struct.pack("16sH22x", b"wlan0", _TAP_WITHOUT_HEADER))
    commands = _SETUP.format(address=address)
    subprocess.run([str(program("ip")), "-batch", "-"], input=commands, text=True, check=True)
    return path, tap


def enter_new() -> str:
    """Move this thread into a new namespace without interfaces, and return its path for `enter`."""
    _check(_LIBC.unshare(_CLONE_NEWNET))
    namespace = os.open("/proc/thread-self/ns/net", os.O_RDONLY)
    return f"/proc/{os.getpid()}/fd/{namespace}"


def enter(path: str) -> None:
    """Move this thread into a namespace, with the threads and processes that it starts from now on."""
    with Path(path).open("rb") as namespace:
        _check(_LIBC.setns(namespace.fileno(), _CLONE_NEWNET))


def _check(status: int) -> None:
    if status:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))

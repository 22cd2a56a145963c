"""Lets virtual devices choose their links as real ones do. Only mDNS, dialling and measuring a round trip are replaced.

A device dials others as it hears of them, and keeps a link for a while after it has found a nearer one. So it has more
links than one choice of the topology would give it.
"""

# ruff: noqa: SLF001 - the replaced methods need the state of their objects

from __future__ import annotations

import asyncio
import random
from contextlib import contextmanager
from contextvars import Context, copy_context
from typing import TYPE_CHECKING, Final
from unittest.mock import patch

from bench.rovers.radio import draw_delay_s
from flockmq_broker.mesh.wire.frame import PROTOCOL
from flockmq_broker.server.links.dialler import ATTEMPT_S, Dialler
from flockmq_broker.server.links.link import Neighbour
from flockmq_broker.services.discovery import mdns, neighbourhood
from flockmq_broker.services.discovery.introduction import DeviceAnswer, Introduction

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from flockmq_broker.base.runtime.host_lookup import HostLookup

__all__ = ["virtual_discovery"]

ANSWER_S: Final = (0.02, 0.12)
"""The range of the delay before an answer by mDNS (RFC 6762, 6)."""
CONNECT_S: Final = 0.02
"""The time for a connection with its TLS handshake. An estimate."""


@contextmanager
def virtual_discovery(dial: Callable[[str, str], None]) -> Iterator[None]:
    """Let all devices with `mdns = true` hear each other. `dial` tries to link the first named device to the second."""
    chance, announced = random.Random(1), dict[int, tuple[mdns.Mdns, Context]]()

    def hear(listener: mdns.Mdns, speaker: mdns.Mdns) -> None:
        device, _, _, host, port, _ = speaker._service
        listener._found(Neighbour(device, host, port))
        listener._on_medium(device, speaker._medium)

    async def announce(own: mdns.Mdns) -> None:
        loop = asyncio.get_running_loop()
        for other, context in announced.values():
            loop.call_soon(hear, other, own, context=context.copy())
            loop.call_later(chance.uniform(*ANSWER_S), hear, own, other)
        announced[own._service.port] = own, copy_context()

    async def identify(lookup: HostLookup, site: str, _trust: object) -> DeviceAnswer:
        await asyncio.sleep(CONNECT_S)
        device = announced[lookup._port][0]._service.device
        rtt_ms = (draw_delay_s(chance) + draw_delay_s(chance)) * 1_000
        return DeviceAnswer(Introduction(device, site, PROTOCOL), rtt_ms)

    async def keep_linked(dialler: Dialler) -> None:
        while True:
            await dialler._state.link_lost(dialler.neighbour.name)
            await asyncio.sleep(CONNECT_S)
            dial(dialler._device, dialler.neighbour.name)
            await asyncio.sleep(ATTEMPT_S)

    with (
        patch.object(mdns.Mdns, "run", announce),
        patch.object(Dialler, "run", keep_linked),
        patch.multiple(neighbourhood, identify_device=identify, Random=lambda: chance),
    ):
        yield

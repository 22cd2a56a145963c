"""Keeps asking by mDNS for devices that have come into range.

zeroconf's browser asks only in its first seconds. But on an ad-hoc network or behind a Wi-Fi bridge, nothing tells a
device that it can now hear others, and having links does not mean that it has found them all.

A query lists the devices that need not answer (RFC 6762, 7.1), so a settled fleet sends no answers. The more devices
are together, the less often each asks, so their total rate of queries is constant. They all take part, since a newcomer
may be in range of only one. Devices of every release answer such a query.
"""

from __future__ import annotations

import asyncio
import random
from typing import TYPE_CHECKING, Final

from zeroconf import (  # type: ignore[attr-defined]  # documented, but missing in its __all__
    DNSOutgoing,
    DNSPointer,
    DNSQuestion,
    current_time_millis,
)

from flockmq_broker.services.discovery.client_names import IN, QUERY

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from zeroconf import Zeroconf

QUERY_MS: Final = 2_000
"""The mean time between two queries of a group of devices. Among ten devices, that takes 0.2 % of a Wi-Fi channel even
at the lowest multicast rate of 1 Mbit/s (computed)."""
ANSWERED_MS: Final = 20_000
"""How long a device need not answer again although it has not joined the mesh, perhaps because of a firewall or a
wrong certificate. The value is an estimate."""
POINTERS_PER_PACKET: Final = 40
"""About this many known answers fit into a packet. However many devices other sites announce, one device sends only
about a packet per QUERY_MS."""
PTR: Final = 12
"""The DNS record type that names an instance of a service."""


class RepeatedQuery:
    """The query of one device, while its sockets for mDNS are open. zeroconf's browser reports new answers.

    Args:
        zeroconf: The mDNS sockets.
        service_type: What to ask for.
        devices: By instance name: the other devices of this site. The caller keeps it up to date.
        is_on_mesh: Returns whether a device's messages arrive.
        on_answer: Called with the instance name of a device that has answered, but is not on the mesh. The browser
            does not report an answer that it has cached already.
        seconds_to_tick: See `NodeCore.seconds_to_tick`.
    """

    def __init__(
        self,
        zeroconf: Zeroconf,
        service_type: str,
        devices: Mapping[str, str],
        is_on_mesh: Callable[[str], bool],
        on_answer: Callable[[str], None],
        seconds_to_tick: Callable[[float], float],
    ) -> None:
        self._zeroconf = zeroconf
        self._service_type = service_type
        self._devices = devices
        self._is_on_mesh = is_on_mesh
        self._on_answer, self._seconds_to_tick = on_answer, seconds_to_tick
        self._reviewed_ms = current_time_millis()

    async def run(self) -> None:
        """Ask until cancelled."""
        while True:
            query = DNSOutgoing(QUERY)
            query.add_question(DNSQuestion(self._service_type, PTR, IN))
            for pointer in await self._wait_for_turn():
                query.add_answer_at_time(pointer, 0)  # with its whole TTL: the browser renews it
            self._zeroconf.async_send(query)

    async def _wait_for_turn(self) -> list[DNSPointer]:
        """Wait until a query is due, and return its known answers. The wait shortens if the group shrinks."""
        steps = 0
        # Ticks shorten a period to whole seconds, so rounding it first keeps the mean.
        step_s = round(QUERY_MS / 1_000 * random.uniform(0.5, 1.5))  # noqa: S311 - jitter, nothing secret
        while True:
            await asyncio.sleep(self._seconds_to_tick(step_s))
            known_answers = self._review_answers()
            others = sum(pointer.alias in self._devices for pointer in known_answers)
            steps += 1
            if steps > max(others, len(known_answers) // POINTERS_PER_PACKET):
                return known_answers

    def _review_answers(self) -> list[DNSPointer]:
        """Report the answers of absent devices since the last call, and return the answers that need no repetition."""
        now_ms, known_answers = current_time_millis(), []
        for pointer in self._zeroconf.cache.get_all_by_details(self._service_type, PTR, IN):
            if not isinstance(pointer, DNSPointer) or pointer.is_expired(now_ms):
                continue
            device = self._devices.get(pointer.alias)
            is_absent = device is not None and not self._is_on_mesh(device)
            if is_absent and pointer.created > self._reviewed_ms:
                self._on_answer(pointer.alias)
            if not is_absent or now_ms - pointer.created < ANSWERED_MS:
                known_answers.append(pointer)
        self._reviewed_ms = now_ms
        return known_answers

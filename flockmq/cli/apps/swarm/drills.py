"""Carries out the faults that the buttons of a swarm's page ask for."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Final

from flockmq.cli.apps.demo.scenario import OUTAGE_S, FaultInjection
from flockmq.cli.apps.swarm.layout import sides
from flockmq_broker.api.errors import FlockmqError

if TYPE_CHECKING:
    from collections.abc import Callable

    from flockmq.cli.apps.demo.device_messages import FaultRequested
    from flockmq.cli.apps.swarm.fleet import SwarmFleet

CUT_S: Final = 10.0
"""The length of a partition, as its button says."""


def take_requests(fleet: SwarmFleet) -> list[FaultRequested]:
    """Return the waiting requests. A double click counts once."""
    requests = fleet.processes.drills
    return list(dict.fromkeys(requests.get_nowait() for _ in range(requests.qsize())))


async def perform(request: FaultRequested, fleet: SwarmFleet, say: Callable[[str], None]) -> None:
    """Cause a fault and end it, and say what happens."""
    rovers = fleet.processes.names
    _, east = sides(rovers)
    try:
        match request.drill:
            case FaultInjection.KILL if request.subject in rovers:
                say(f"An operator kills {request.subject}. It will start again.")
                fleet.kill(request.subject)
                await asyncio.sleep(OUTAGE_S)
                fleet.restart(request.subject)
                await fleet.wait_until_ready()
            case FaultInjection.CUT if east:
                verb = "lose" if len(east) > 1 else "loses"
                say(f"{' and '.join(east)} {verb} contact with the others for {CUT_S:g} seconds.")
                await fleet.processes.cut(east)
                await asyncio.sleep(CUT_S)
                await fleet.processes.heal()
                say("The network heals.")
    except FlockmqError as error:
        say(f'The request "{request.drill}" has failed: {error}')

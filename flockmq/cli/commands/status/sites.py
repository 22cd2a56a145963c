"""`flockmq status --sites`: shows all sites on the backbone, from the summaries that their gateways publish."""

from __future__ import annotations

import asyncio
import time
from contextlib import suppress
from typing import TYPE_CHECKING, Final

import msgspec
from rich.table import Table

from flockmq.cli.connection.connect import connect
from flockmq.cli.output.progress import waiting
from flockmq.cli.output.tables import console_for_tables, escaped
from flockmq.cli.output.text import print_json
from flockmq.features.sites.messages import ALL_SUMMARIES, SiteSummary, decode_summary
from flockmq_agent.contract.errors import NoDevice
from flockmq_broker.api.runtime import time_limit

if TYPE_CHECKING:
    from rich.console import Console

    from flockmq.cli.connection.connect import Target

WAIT_S: Final = 10.0
"""Timeout for the first summary. The gateway answers within a second, or 4 s after it was started."""
QUIET_S: Final = 0.5
"""Idle time after which the list is considered complete. The summaries of all sites arrive together."""
OLD_S: Final = 2.0
"""Replaces QUIET_S while a site appears lost: the device has sent its last known summary, and is asking the gateway."""


async def sites(target: Target, *, as_json: bool) -> None:
    """Print the sites.

    Raises:
        NoDevice: The device cannot be reached, or its site has no working gateway.
    """
    summaries = await _read(target)
    if not summaries:
        raise NoDevice(
            f"the site of {target} knows no other sites: no gateway has answered within {WAIT_S:.0f} s; `flockmq "
            "status` on a device that has a [[bridge]] with sites = true shows why"
        )
    now_ms = time.time_ns() // 1_000_000
    if as_json:
        print_json(
            {
                name: {"away": summary.is_away(now_ms), **msgspec.to_builtins(summary)}
                for name, summary in sorted(summaries.items())
            }
        )
        return
    render(summaries, console_for_tables(), now_ms)


async def _read(target: Target) -> dict[str, SiteSummary]:
    """Return the newest summary of each site."""
    summaries: dict[str, SiteSummary] = {}
    async with connect(target) as client:
        await client.subscribe(ALL_SUMMARIES)
        loop = asyncio.get_running_loop()
        with suppress(TimeoutError), waiting("waiting for the gateway"):
            async with time_limit(WAIT_S) as limit:
                async for message in client.messages:
                    summary = decode_summary(message.payload)
                    if summary is not None:
                        summaries[message.topic.split("/")[2]] = summary
                        now_ms = time.time_ns() // 1_000_000
                        is_old = any(summary.is_away(now_ms) for summary in summaries.values())
                        limit.reschedule(loop.time() + (OLD_S if is_old else QUIET_S))
    return summaries


def render(summaries: dict[str, SiteSummary], console: Console, now_ms: int) -> None:
    """Print the sites as a table, and their problems below."""
    table = Table("site", "", "devices", "lost", "models", "objects", box=None, pad_edge=False)
    for name, summary in sorted(summaries.items()):
        state = "[green]there[/green]"  # scripts wait for this word
        if summary.is_away(now_ms):
            since = time.strftime("%Y-%m-%d %H:%M", time.localtime(summary.at_ms / 1000))
            state = f"[red]lost since {since}[/red]"
        models = (
            f"{model} {version} on {count}"
            for model, versions in summary.models.items()
            for version, count in versions.items()
        )
        table.add_row(
            escaped(name),
            state,
            f"{summary.devices.get('up', 0)} of {sum(summary.devices.values())} up",
            escaped(", ".join(summary.missing)),
            escaped(", ".join(models)),
            str(summary.obstacles),
        )
    console.print(table)
    for name, summary in sorted(summaries.items()):
        for problem in summary.problems:
            console.print(f"[yellow]{escaped(name)}: {escaped(problem)}[/yellow]")

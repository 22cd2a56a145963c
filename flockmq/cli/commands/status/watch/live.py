"""`flockmq status --watch`: shows the fleet live, or prints it once if the output is not a terminal.

If the connection to the device is lost, the last overview stays on screen, with the reason, until it is back.
"""

from __future__ import annotations

import asyncio
import os
import sys
from typing import TYPE_CHECKING, Final

import msgspec

from flockmq.cli.commands.status.watch.layout import as_text, on_screen
from flockmq.cli.commands.status.watch.polling import follow
from flockmq.cli.commands.status.watch.tables import fill, sheets
from flockmq.cli.commands.status.watch.terminal import Terminal
from flockmq.cli.output.progress import waiting
from flockmq.cli.output.tables import console_for_tables
from flockmq.cli.output.text import print_line
from flockmq_agent.contract.errors import NoDevice

if TYPE_CHECKING:
    from flockmq.cli.commands.status.watch.view_model import FleetOverview
    from flockmq.cli.connection.connect import Target

WARM_UP_OVERVIEWS: Final = 3
"""Overviews to collect before printing once, so that rates are measured over two seconds."""
RETRY_S: Final = 1.0
"""Delay between attempts to reconnect."""
PAGE_ROWS: Final = 10


async def top(target: Target, *, as_json: bool) -> int:
    """Show the fleet; return the exit status.

    Raises:
        NoDevice: No flockmq broker answers.
        NotAcceptedError: The broker does not show its report to this user.
    """
    if as_json or not sys.stdout.isatty() or os.environ.get("TERM") in {None, "", "dumb"}:
        await _print_once(target, as_json=as_json)
        return 0
    return await LiveView(target).run()


async def _print_once(target: Target, *, as_json: bool) -> None:
    overviews: list[FleetOverview] = []

    def keep(overview: FleetOverview) -> bool:
        overviews.append(overview)
        return len(overviews) < WARM_UP_OVERVIEWS

    with waiting("measuring for two seconds"):
        await follow(target, keep, quiet=True)
    if as_json:
        print_line(msgspec.json.encode(overviews[-1]).decode())
    else:
        tables = sheets()
        fill(tables, overviews[-1])
        console_for_tables().print(as_text(overviews[-1], tables))


class LiveView:
    """The live view of a device."""

    def __init__(self, target: Target) -> None:
        self._target = target
        self._sheets = sheets()
        self._active = 0
        """Index of the selected table."""
        self._overview: FleetOverview | None = None
        self._problem = ""
        """Why the overview is stale; empty if it is current."""
        self._status: int | None = None
        """The exit status, once the user or a signal has ended the program."""
        self._following: asyncio.Task[None] | None = None
        self._terminal = Terminal(self._on_key, self._draw, self._end)

    async def run(self) -> int:
        """Run until the user or a signal ends the view; return the exit status.

        Raises:
            NoDevice: The first connection fails.
            NotAcceptedError: The broker does not show its report to this user.
        """
        self._following = asyncio.create_task(self._follow())
        try:
            await self._following
        except asyncio.CancelledError:
            if self._status is None:
                raise
        finally:
            self._terminal.close()
        return self._status or 0

    async def _follow(self) -> None:
        while True:
            try:
                await follow(self._target, self._show, quiet=self._overview is not None)
            except NoDevice as error:
                if self._status is not None:  # a failed disconnect has replaced the cancellation
                    return
                if self._overview is None:
                    raise
                self._problem = str(error)
                self._draw()
                await asyncio.sleep(RETRY_S)

    def _show(self, overview: FleetOverview) -> bool:
        self._overview, self._problem = overview, ""
        fill(self._sheets, overview)
        self._terminal.open()
        self._draw()
        return True

    def _draw(self) -> None:
        if self._overview is None:
            return
        console = self._terminal.console
        self._terminal.show(
            on_screen(
                self._overview,
                self._sheets,
                self._active,
                console.size,
                problem=self._problem,
                overflow="crop" if console.options.ascii_only else "ellipsis",
            )
        )

    def _on_key(self, key: str) -> None:
        sheet = self._sheets[self._active]
        match key:
            case "q":
                self._end(0)
            case "left" | "right":
                sheet.sort(1 if key == "right" else -1)
            case "up" | "down":
                sheet.scroll(1 if key == "down" else -1)
            case "page up" | "page down":
                sheet.scroll(PAGE_ROWS if key == "page down" else -PAGE_ROWS)
            case "tab" | "back tab":
                step = 1 if key == "tab" else -1
                self._active = (self._active + step) % len(self._sheets)
            case _:
                return
        self._draw()

    def _end(self, status: int) -> None:
        """End the view. The terminal is restored first, since disconnecting may take a while."""
        self._status = status
        self._terminal.close()
        if self._following is not None:
            self._following.cancel()

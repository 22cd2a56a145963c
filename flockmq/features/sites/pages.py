"""Live pages of remote sites, built from the messages that this device imports from them.

`?site=north` in a page's URL selects a remote site. This device subscribes to all topics of that site while such a page
is open. The received state is kept, and is shown as stale when the page is reopened, until the site answers.
"""

from __future__ import annotations

import asyncio
import time
from typing import TYPE_CHECKING, Any, Final

import msgspec
from aiohttp import web

from flockmq.features.history.fleet_statistics import second_of
from flockmq.features.history.recent_events import EventJournal
from flockmq.features.http.page.live import LiveFeed
from flockmq.features.http.page.other_sites import ShowsOtherSites
from flockmq.features.http.page.queries import SiteQueries
from flockmq.features.http.page.topics import TopicTree
from flockmq.features.sites.part import SitesPart
from flockmq.features.sites.summary_routes import SiteRoutes
from flockmq_agent.core.parts.base import Part
from flockmq_agent.core.problems.fleet_problems import fleet_problems
from flockmq_agent.core.problems.problem_list import ProblemList
from flockmq_broker.api.runtime import start_task
from flockmq_broker.api.topics import is_id

if TYPE_CHECKING:
    from collections.abc import Callable

    from flockmq_agent.core.interfaces.http_routes import HttpRoutes
    from flockmq_agent.core.parts.context import PartContext

SITES_MAX: Final = 8
"""Maximum number of remote sites cached for the page. Each has a world of about 1 MB, and sends up to 1 Mbit/s."""
POLL_S: Final = 1.0
"""Interval between checks for new events, the same as for a device's own page."""


class RemoteSitePage:
    """The state that all open pages of one remote site share.

    Args:
        name: The site's name.
        sites: Subscribes to remote sites.
        clock: Returns the hybrid clock.
    """

    def __init__(self, name: str, sites: SitesPart, clock: Callable[[], int]) -> None:
        from flockmq.features.sites.remote_site import RemoteSiteView  # noqa: PLC0415 - few pages show another site

        self.name = name
        self._sites = sites
        self._site = RemoteSiteView(name, sites.current, time.monotonic_ns, clock)
        self._journal = EventJournal()
        self._problems = ProblemList()
        self._is_silent = False
        self._polling: asyncio.Task[None] | None = None
        """The polling task, which runs while a page is open."""
        self.answers = SiteQueries(self._site.snapshot, TopicTree(self._site))
        self.live = LiveFeed(self._site, clock, self._journal, self._watch)

    def _watch(self, watched: bool) -> None:  # noqa: FBT001 - the callback is called by position
        self.answers.watch(watched)
        if watched:
            self._site.begin()
            self._sites.watch(self.name, self._site.receive)
            self._polling = start_task(self._poll_forever(), f"page of {self.name}")
        else:
            self._sites.unwatch(self.name)
            if self._polling is not None:
                self._polling.cancel()

    async def _poll_forever(self) -> None:
        while True:
            self._poll(time.monotonic_ns())
            await asyncio.sleep(POLL_S)

    def _poll(self, now_ns: int) -> None:
        """Update the journal of the remote site, as the site's own devices do for theirs."""
        site, journal = self._site, self._journal
        site.expire(now_ns)
        was_silent, self._is_silent = self._is_silent, site.silent_since_ms(now_ns) is not None
        if self._is_silent and not was_silent:
            journal.add("device", "bad", f"{self.name} is lost")
        elif was_silent and not self._is_silent:
            journal.add("device", "good", f"{self.name} is back")
        if not site.is_complete(now_ns):
            journal.seconds.append(second_of(now_ns // 1_000_000, (), ()))
            journal.figures = {"rate": 0, "problems": (), "links": {}}
            return
        world = site.snapshot()
        links = [
            {
                "name": " ".join(ends),
                "established": heard.message.state == "up",
                "rtt_ms": heard.message.rtt_ms,
                "queued_bundles": 0,
                "dropped": 0,
            }
            for ends, heard in world.links.items()
        ]
        problems = self._problems.update(fleet_problems(world, now_ns), now_ns / 1e9)
        report: dict[str, Any] = {
            "problems": msgspec.to_builtins(problems),
            "counters": {"delivered": site.received},
            "last_problem": "",
            "links": links,
        }
        journal.update(world, report)
        journal.figures["links"] = {}  # the page would take these for the serving device's links


class RemoteSitePages(Part, ShowsOtherSites):
    """The part that serves the pages and summaries of all remote sites."""

    def __init__(self, context: PartContext) -> None:
        self._local_device = context.local_device
        self._sites = context.parts.require(SitesPart)
        self._pages: dict[str, RemoteSitePage] = {}
        """The pages by site, least recently requested first."""

    def routes(self, routes: HttpRoutes) -> None:
        """Add the routes of the summaries."""
        SiteRoutes(self._sites.summaries, self._local_device.now_ms).add_to(routes)
        routes.app.on_shutdown.append(self._disconnect)

    def page_of(self, name: str) -> RemoteSitePage:
        """Return the page of a remote site, which is created at the first request."""
        if not is_id(name):
            raise web.HTTPNotFound(
                text=f"{name[:32]!r} is not a valid site name; names have 1 to 32 characters of a-z, 0-9 and -\n"
            )
        page = self._pages.pop(name, None)
        if page is None:
            self._evict_if_full()
            page = RemoteSitePage(name, self._sites, self._local_device.node.clock)
        self._pages[name] = page
        return page

    async def _disconnect(self, app: web.Application) -> None:
        """Disconnect all pages."""
        for page in self._pages.values():
            await page.live.stop(app)

    def _evict_if_full(self) -> None:
        """If the limit is reached, evict the least recently requested site that has no open page."""
        if len(self._pages) < SITES_MAX:
            return
        for name, page in self._pages.items():
            if not page.live.is_watched:
                del self._pages[name]
                return
        raise web.HTTPServiceUnavailable(
            text=f"this device shows {SITES_MAX} other sites already; close the dashboard of one\n"
        )

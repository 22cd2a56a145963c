"""What the page needs in order to show another site, which `?site=north` selects. `features/sites` provides it."""

from __future__ import annotations

from abc import abstractmethod
from typing import TYPE_CHECKING, Protocol

from aiohttp import web

if TYPE_CHECKING:
    from flockmq.features.http.page.live import LiveFeed
    from flockmq.features.http.page.queries import SiteQueries


class SitePage(Protocol):
    """The state that all open pages of one site share."""

    name: str
    answers: SiteQueries
    live: LiveFeed


class ShowsOtherSites(Protocol):
    """The part that has the pages of other sites."""

    @abstractmethod
    def page_of(self, name: str) -> SitePage:
        """Return a site's page. Raises `web.HTTPException` if the name is invalid, or too many sites are shown."""


def selected_site(own: str, sites: ShowsOtherSites | None, request: web.Request) -> SitePage | None:
    """Return the page of the other site that a request selects; None for the device's own site."""
    name = request.query.get("site", own)
    if name == own:
        return None
    if sites is None:
        raise web.HTTPNotFound(text="this device shows only its own site\n")
    return sites.page_of(name)

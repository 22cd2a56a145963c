"""What a device has to do with other sites: its clients may subscribe there, and it may be its site's gateway.

Only the gateways speak for other sites (`flockmq_broker/node/site_filter.py`).

The other modules are only loaded when one of these is the case.
"""

# ruff: noqa: D102 - `Part` describes them

from __future__ import annotations

import asyncio
from random import Random
from typing import TYPE_CHECKING, Any

from flockmq_agent.core.parts.base import Part
from flockmq_agent.core.reports.fields import BridgeStatus
from flockmq_broker.topics.topic_names import is_of_other_site, wanted_topic

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from flockmq_agent.core.parts.base import Current, Listeners, Runs
    from flockmq_agent.core.parts.supervisor import Home
    from flockmq_agent.fleet.network.part import DeviceNetwork
    from flockmq_agent.fleet.sites.backbone import Backbone
    from flockmq_agent.fleet.sites.gateway.outbox import Message
    from flockmq_agent.fleet.sites.messages import Summary
    from flockmq_agent.fleet.sites.remote_subscriptions import Elsewhere

__all__ = ["DeviceSites"]


class DeviceSites(Part):
    """Other sites, for one device."""

    def __init__(self, home: Home) -> None:
        self._here = here = home.here
        self._world = world = home.world
        network: DeviceNetwork = home.parts.get("network")
        inference = home.parts.get("inference")
        self._used: Sequence[str] = inference.elsewhere if inference is not None else ()
        """Topics of readings at other sites that the device's model uses."""
        self._elsewhere: Elsewhere | None = None
        """None until a client subscribes to another site."""
        here.node.border.site = here.site
        self._backbone: Backbone | None = None
        self._calls = home.calls
        at = next(
            (bridge.backbone(network.trust) for bridge in home.config.bridge if bridge.sites), None
        )
        if at is not None:
            from flockmq_agent.fleet.sites.backbone import Backbone  # noqa: PLC0415 - most devices are no gateways

            random = Random()  # noqa: S311 - jitter, nothing secret
            self._backbone = Backbone(at, here, world, self._calls, random, network.credentials)
        here.node.clients.watch_subscriptions(self._on_subscribed)

    def listens(self) -> Listeners:
        return {"wanted": lambda *_: self._here.node.border.look()}

    async def start(self) -> None:
        """Resume what clients with a session want."""
        node, site = self._here.node, self._here.site
        for topic_filter in node.clients.filters_below("flock", "v1"):
            self._on_subscribed(topic_filter)
        wanted = wanted_topic(site=site, device=node.device)
        if self._used or self._backbone is not None or node.retained_value(wanted):
            self._other_sites().look()  # also to take back what it wanted before it was stopped

    def runs(self) -> Runs:
        return {} if self._backbone is None else {"gateway": self._backbone.run}

    async def stop(self) -> None:
        """Let another gateway take over."""
        if self._backbone is not None:
            self._backbone.leave()
        if self._elsewhere is not None:
            self._elsewhere.close()

    def current(self, topic_filter: str) -> Current:
        """Return topic, payload and QoS of what is known of other sites for a client that subscribes."""
        return () if self._elsewhere is None else self._elsewhere.current(topic_filter)

    def watch(self, site: str, receive: Callable[[list[Message]], None]) -> None:
        """Pass on everything of another site until `unwatch`, beginning with what is known already."""
        self._other_sites().watch(site, receive)

    def unwatch(self, site: str) -> None:
        """Ask for nothing more on behalf of the watcher of a site."""
        self._other_sites().unwatch(site)

    async def summaries(self) -> dict[str, Summary]:
        """Return the newest summary of each site."""
        return await self._other_sites().summaries()

    def report(self, report: dict[str, Any]) -> None:
        if self._backbone is not None:
            report["bridges"].append(BridgeStatus(**self._backbone.statistics()._asdict()))

    def _on_subscribed(self, topic_filter: str) -> None:
        """Look at what clients want if a filter names another site, or the summaries of all."""
        if topic_filter == "flock/v1/+/summary" or is_of_other_site(topic_filter, self._here.site):
            loop = asyncio.get_running_loop()
            loop.call_soon(self._other_sites().look)

    def _other_sites(self) -> Elsewhere:
        if self._elsewhere is None:
            from flockmq_agent.fleet.sites.remote_subscriptions import Elsewhere  # noqa: PLC0415 - most devices need no other site

            self._elsewhere = Elsewhere(
                self._here,
                self._calls,
                self._world,
                self._used,
                joins=self._backbone is not None,
            )
        return self._elsewhere

"""The part that connects a device to remote sites: remote subscriptions for its clients, and the gateway role.

Only gateways may deliver messages of remote sites (`flockmq_broker/node/site_filter.py`). The other modules of this
package are imported only when the device has a remote subscription or is a gateway.
"""

# ruff: noqa: D102 - `Part` documents the overridden methods

from __future__ import annotations

import asyncio
from random import Random
from typing import TYPE_CHECKING, Any

from flockmq_agent.core.parts.base import Part
from flockmq_agent.core.parts.protocols import RunsModel
from flockmq_agent.core.reports.fields import BridgeStatus
from flockmq_agent.fleet.network.part import NetworkPart
from flockmq_broker.api.topics import is_of_other_site, wanted_topic

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from flockmq.features.sites.backbone import BackboneConnection
    from flockmq.features.sites.gateway.outbox import SiteMessage
    from flockmq.features.sites.messages import SiteSummary
    from flockmq.features.sites.remote_subscriptions import RemoteSites
    from flockmq_agent.core.parts.base import CurrentValues, Listeners, PartTasks
    from flockmq_agent.core.parts.context import PartContext


class SitesPart(Part):
    """The part that gives a device access to remote sites, and runs its gateway if one is configured."""

    def __init__(self, context: PartContext) -> None:
        self._local_device = local_device = context.local_device
        self._world = world = context.world
        network = context.parts.require(NetworkPart)
        inference = context.parts.find(RunsModel)
        self._used: Sequence[str] = inference.elsewhere if inference is not None else ()
        """Topics of the remote readings that the device's model takes as input."""
        self._remote: RemoteSites | None = None
        """None until a client subscribes to another site."""
        local_device.node.site_filter.site = local_device.site
        self._backbone: BackboneConnection | None = None
        self._calls = context.calls
        at = next(
            (bridge.backbone(network.trust) for bridge in context.config.bridge if bridge.sites),
            None,
        )
        if at is not None:
            from flockmq.features.sites.backbone import BackboneConnection  # noqa: PLC0415 - most devices are no gateways

            random = Random()  # noqa: S311 - jitter, nothing secret
            self._backbone = BackboneConnection(
                at, local_device, world, self._calls, random, network.credentials
            )
        local_device.node.clients.watch_subscriptions(self._on_subscribed)

    def listens(self) -> Listeners:
        return {"wanted": lambda *_: self._local_device.node.site_filter.refresh()}

    async def start(self) -> None:
        """Restore the remote subscriptions of persistent sessions."""
        node, site = self._local_device.node, self._local_device.site
        for topic_filter in node.clients.filters_below("flock", "v1"):
            self._on_subscribed(topic_filter)
        interest_topic = wanted_topic(site=site, device=node.device)
        if self._used or self._backbone is not None or node.retained_value(interest_topic):
            self._remote_sites().refresh()  # also withdraws interests from before the restart

    def runs(self) -> PartTasks:
        return {} if self._backbone is None else {"gateway": self._backbone.run}

    async def stop(self) -> None:
        """Hand the gateway role over to another gateway, and stop tracking remote subscriptions."""
        if self._backbone is not None:
            self._backbone.leave()
        if self._remote is not None:
            self._remote.close()

    def current(self, topic_filter: str) -> CurrentValues:
        """Return topic, payload and QoS of the cached remote values that match a new subscription."""
        return () if self._remote is None else self._remote.current(topic_filter)

    def watch(self, site: str, receive: Callable[[list[SiteMessage]], None]) -> None:
        """Pass all messages of a remote site to `receive` until `unwatch`, starting with the cached values."""
        self._remote_sites().watch(site, receive)

    def unwatch(self, site: str) -> None:
        """Cancel the subscription that `watch` made."""
        self._remote_sites().unwatch(site)

    async def summaries(self) -> dict[str, SiteSummary]:
        """Return the newest summary of each site."""
        return await self._remote_sites().summaries()

    def report(self, report: dict[str, Any]) -> None:
        if self._backbone is not None:
            report["bridges"].append(BridgeStatus(**self._backbone.statistics()._asdict()))

    def _on_subscribed(self, topic_filter: str) -> None:
        """Refresh the subscription interests if a filter names a remote site, or the summaries of all sites."""
        if topic_filter == "flock/v1/+/summary" or is_of_other_site(
            topic_filter, self._local_device.site
        ):
            loop = asyncio.get_running_loop()
            loop.call_soon(self._remote_sites().refresh)

    def _remote_sites(self) -> RemoteSites:
        if self._remote is None:
            from flockmq.features.sites.remote_subscriptions import RemoteSites  # noqa: PLC0415 - most devices need no other site

            self._remote = RemoteSites(
                self._local_device,
                self._calls,
                self._world,
                self._used,
                is_gateway=self._backbone is not None,
            )
        return self._remote

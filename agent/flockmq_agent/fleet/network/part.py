"""The part that finds a device's neighbours, answers their traces, and applies what the fleet's authority publishes."""

# ruff: noqa: D102 - `Part` describes them

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Any

from flockmq_agent.core.parts.base import LinkChanged, Part, Reported
from flockmq_agent.core.reports.builder import identity_report
from flockmq_agent.fleet.network.node_factory import neighbourhood_settings
from flockmq_broker.services.discovery.introduction import DEVICE_TOPIC, introduction
from flockmq_broker.services.discovery.neighbourhood import Neighbourhood
from flockmq_broker.services.tracing import serve_traces

if TYPE_CHECKING:
    from flockmq_agent.core.parts.base import Listeners, Runs
    from flockmq_agent.core.parts.supervisor import Home
    from flockmq_agent.world.reducer import World
    from flockmq_broker.security.signing.bundle_tags import BundleAuthenticator
    from flockmq_broker.services.credentials import Credentials
    from flockmq_broker.topics.delivered import Delivered

__all__ = ["DeviceNetwork", "remove_revoked"]


class DeviceNetwork(Part):
    """The neighbours and the identity of one device."""

    def __init__(self, home: Home) -> None:
        self._home = home
        config, tls = home.config, home.tls
        self.trust = tls.trust if tls is not None else None
        self.credentials: Credentials | None = None
        if tls is not None:
            from flockmq_broker.services.credentials import Credentials  # noqa: PLC0415 - only with an identity

            self.credentials = Credentials(home.node, tls.trust, config.site, tls.seals)
        host = config.broker.host if config.tls is None else config.tls.host
        self.neighbourhood = Neighbourhood(
            home.node, neighbourhood_settings(config), host, trust=self.trust
        )
        home.node.watch_links(lambda peer, up: home.parts.tell(LinkChanged(peer, up)))
        serve_traces(home.node, home.calls, self._is_read)

    def listens(self) -> Listeners:
        return {Reported: self._on_reported, "model": self._on_model}

    async def start(self) -> None:
        config = self._home.config
        self._home.here.publish_local(DEVICE_TOPIC, introduction(config.device, config.site))
        await self.neighbourhood.start()

    def runs(self) -> Runs:
        return {} if self.credentials is None else {"credentials": self.credentials.run}

    async def stop(self) -> None:
        await self.neighbourhood.stop()

    def report(self, report: dict[str, Any]) -> None:
        report |= self.neighbourhood.report()
        if self.trust is not None and self.credentials is not None:
            report["identity"] = identity_report(self.trust, self.credentials)

    def _is_read(self, topic: str) -> bool:
        sensors = self._home.parts.get("sensors")
        return sensors is not None and sensors.read(topic)

    def _on_model(self, message: Delivered, _: object) -> None:
        """Let any version follow one that the mesh has dropped, as its operator is revoked: nobody else can delete."""
        if self.trust is not None and not message.payload:
            self._home.world.forget_deleted(message.topic)

    def _on_reported(self, _: Reported) -> None:
        tls, world = self._home.tls, self._home.world
        if tls is not None and tls.seals is not None:
            remove_revoked(world, tls.seals)
        states = world.snapshot().states(time.monotonic_ns())
        self._home.node.set_all_there(are_there=set(states.values()) == {"up"})


def remove_revoked(world: World, seals: BundleAuthenticator) -> None:
    """Remove what revoked devices have said: their lessons, their reports about models, and more.

    They will not return, and in a fleet with identities nobody else may delete their status. It stays until they are
    reported as lost, for MQTT clients.
    """
    revoked = seals.revoked_devices()
    if not revoked:
        return
    world.remove_statements(revoked)
    status = world.snapshot().status
    for name in revoked & status.keys():
        if status[name].state != "up":
            world.remove_device(name)

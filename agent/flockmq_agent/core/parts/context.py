"""`PartContext`: what a device gives to each of its parts."""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from flockmq_agent.core.interfaces.images import images_of

if TYPE_CHECKING:
    from collections.abc import Mapping

    from flockmq_agent.core.config.device_config import Config
    from flockmq_agent.core.interfaces.observer import Observer
    from flockmq_agent.core.interfaces.sensor import Sensor
    from flockmq_agent.core.parts.local_device import LocalDevice
    from flockmq_agent.core.parts.supervisor import PartSupervisor
    from flockmq_agent.world.reducer import World
    from flockmq_broker.api.node import BrokerNode, RpcEndpoint
    from flockmq_broker.api.security import TlsAt


class PartContext(NamedTuple):
    """The services passed to each part's constructor."""

    config: Config
    node: BrokerNode
    world: World
    local_device: LocalDevice
    calls: RpcEndpoint
    tls: TlsAt | None
    """The device's identity, if it has one."""
    sensors: Mapping[str, Sensor]
    """The device's sensors by name. An unnamed sensor has the empty name."""
    observer: Observer | None
    parts: PartSupervisor
    """Gives access to the parts created earlier, and dispatches events."""

    @property
    def runs_detectors(self) -> bool:
        """Whether this device runs a published detector for a camera. With offloading, cameras ask helpers instead."""
        return not self.config.uses_offloading and any(
            getattr(sensor, "published_detector", None) for sensor in self.sensors.values()
        )

    @property
    def has_images(self) -> bool:
        """Whether a sensor offers images that may be shown."""
        return bool(images_of(self.sensors))

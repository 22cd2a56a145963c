"""`[amqtt]` of device.toml: amqtt's own broker inside the device."""

from __future__ import annotations

from typing import Annotated, Final

from msgspec import Meta

from flockmq_agent.contract.text.names import short_hash
from flockmq_agent.core.config.tables.brokers import (
    BridgeConfig,
    CrossingConfig,
    Crossings,
    bridge_problem,
)
from flockmq_agent.core.config.tables.types import ConfigTable

__all__ = ["AmqttConfig"]

_EVERYTHING: Final = (CrossingConfig("#"),)
_PATIENCE_S: Final = 600
"""The bridge's keep-alive and time-out. A broker in the same process may be blocked, but is never lost."""


class AmqttConfig(ConfigTable, frozen=True, rename={"inward": "in", "outward": "out"}):
    """`[amqtt]`: starts amqtt's broker in the device, and bridges it to the mesh."""

    config_file: str
    """amqtt's own configuration, in YAML, with its listeners and plugins."""
    inward: Crossings = _EVERYTHING
    """Messages from amqtt's clients into the mesh."""
    outward: Crossings = _EVERYTHING
    """Messages from the mesh to amqtt's clients."""
    username: str | None = None
    """The bridge's login, if the plugins require one."""
    password_file: str | None = None
    """File with the password; mode 0600."""
    messages_s: Annotated[float, Meta(ge=0.1, le=1_000_000)] = 200.0
    """The most messages a second that amqtt gets. Its queue has no limit, and it shares the device's CPU."""

    def bridge(self, device: str, host: str, port: int) -> BridgeConfig:
        """Return the bridge to a listener. Each device's broker is another one, so each bridge has another name."""
        return BridgeConfig(
            f"amqtt-{short_hash(device)}", host, port, self.inward, self.outward, self.username, self.password_file,
            messages_s=self.messages_s, client_id="flockmq", keep_alive_s=_PATIENCE_S, timeout_s=_PATIENCE_S,
        )  # fmt: skip

    def problem(self) -> str:
        """Check the rules that types cannot express. Return the first error, or an empty string."""
        return bridge_problem(self.bridge("", "", 0), "[amqtt]")

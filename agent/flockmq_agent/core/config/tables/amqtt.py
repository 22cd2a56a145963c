"""`[amqtt]` of device.toml: amqtt's own broker inside the device."""

from __future__ import annotations

from typing import Annotated, Final, Literal

from msgspec import Meta

from flockmq_agent.core.config.tables.brokers import (
    BridgeConfig,
    CrossingConfig,
    Crossings,
    bridge_problem,
)
from flockmq_agent.core.config.tables.types import ConfigTable

STANDARD_PORT: Final = 1883
PORT: Final = 1884
"""amqtt's default port, and flockmq's own if amqtt has `STANDARD_PORT`."""
EVERYTHING: Final = (CrossingConfig("#"),)
"""The default of `in` and `out`. Unlike an entry that is written out, it leaves QoS 2 as it is."""


class AmqttConfig(ConfigTable, frozen=True, rename={"inward": "in", "outward": "out"}):
    """`[amqtt]`: starts amqtt's broker in the device, as a port to the fleet."""

    config_file: str | None = None
    """amqtt's own configuration, in YAML, with its listeners and plugins; by default anybody on 127.0.0.1:1884. Its
    paths are relative to the working directory. Plugins see the fleet's messages under the client id `flockmq`. One
    that handles the events of messages subscribes the device to all of `out`."""
    inward: Crossings = EVERYTHING
    """Messages from amqtt's clients into the mesh; default: all. Entries that are written out cross at QoS 1 at
    most."""
    outward: Crossings = EVERYTHING
    """Messages from the mesh to amqtt's clients; default: all."""
    username: str | None = None
    """Only the topics to which amqtt's plugins let this user subscribe enter the fleet, and only those that it may
    publish reach amqtt. Default: the rights of an anonymous client, if the plugins admit one; the status then reports
    what they keep from crossing."""
    password_file: str | None = None
    """File with that user's password, for plugins that derive rights from it; mode 0600."""
    messages_s: Annotated[float, Meta(ge=0.1, le=1_000_000)] | None = None
    """The most messages a second that amqtt gets from the mesh, commands aside; by default unlimited. Beyond it, QoS 0
    is dropped, and the rest waits on disk."""
    port: Annotated[int, Meta(ge=0, le=65_535)] | None = None
    """amqtt's port if there is no `config_file`; by default 1884 on 127.0.0.1. With 1883, flockmq's own port moves to
    1884, unless `[broker]` sets one. A port that is written out is opened on `host` of `[broker]`."""
    guarded: bool = False
    """Whether amqtt's listeners share the `proxies` of `[broker]`, its limits for connections and message size, and its
    sessions, which can then move between the two ports and to other devices. A client that logs in at amqtt's plugins
    then also needs a login of `[users]` and of the `plugins` in `[broker]`, as all other clients do in any case."""
    log_level: Literal["warning", "info", "debug"] = "warning"
    """The lowest level at which the plugins' lines appear in the device's log. amqtt's logger of events needs `info`,
    and that of packets `debug`. Each statement writes at most 20 lines a minute."""

    def problem(self) -> str:
        """Check the port, and filters and login like those of a bridge. Return the first error, or an empty string."""
        if self.port is not None and self.config_file is not None:
            return "[amqtt] has both port and config_file; remove port, and write it in `bind` of that file's listener"
        login = self.username, self.password_file
        bridge = BridgeConfig("amqtt", "", 0, self.inward, self.outward, *login)
        return bridge_problem(bridge, "[amqtt]")

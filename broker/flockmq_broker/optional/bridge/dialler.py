"""Connects a bridge to its broker with the newest version of MQTT that the broker supports.

MQTT 5 is tried first, then MQTT 3.1.1 with the bridge bit (protocol level 0x84), then plain MQTT 3.1.1. A broker
rejects a version with a code in CONNACK, or by closing the connection without a CONNACK. amqtt misreads the CONNECT of
MQTT 5, and stays silent. A broker that is still starting, or a proxy in front of it, may do either, too. So in those
cases the newer versions are tried once more after an older version was accepted.

The negotiated version is remembered until a connection attempt fails, since the broker may have been upgraded.
"""

from __future__ import annotations

import asyncio
from enum import Enum
from typing import TYPE_CHECKING, Final

from flockmq_broker.mqtt import packets
from flockmq_broker.mqtt.client_packets import NEVER_S
from flockmq_broker.optional.bridge.client.mqtt_client import (
    BrokerRefusedError,
    Client,
    NoConnackError,
    connect,
)

if TYPE_CHECKING:
    from flockmq_broker.base.runtime.host_lookup import HostLookup
    from flockmq_broker.optional.bridge.client.mqtt_client import BrokerAddress, Handler

DISCONNECT_S: Final = 1.0
"""How long DISCONNECT may take before the connection is closed anyway. The value is an estimate."""
QUERY_SESSION_S: Final = 60
"""Session expiry for a retained-value query. The query may have taken over the bridge's session, so this must exceed
the time that the bridge needs to reconnect. The value is an estimate."""


class MqttVersion(Enum):
    """The versions of MQTT that a bridge supports, the newest first."""

    MQTT5 = "5"
    BRIDGE_BIT = "3.1.1 with the bridge bit"
    MQTT311 = "3.1.1"


_OLDER: Final = {
    MqttVersion.MQTT5: MqttVersion.BRIDGE_BIT,
    MqttVersion.BRIDGE_BIT: MqttVersion.MQTT311,
}


class BridgeDialler:
    """Connects to one broker.

    Args:
        client_id: The client id of the bridge.
        lookup: Where the broker listens.
        address: The login, and what the broker's certificate must satisfy.
    """

    def __init__(self, client_id: str, lookup: HostLookup, address: BrokerAddress) -> None:
        self.version = MqttVersion.MQTT5
        """The newest version that the broker supports, as far as is known."""
        self._client_id = client_id
        self._lookup = lookup
        self._address = address
        self._has_made_session = False
        """Whether a trial connection created the session. The broker's "session present" flag is then misleading."""

    async def connect(self, handler: Handler, *, clean: bool) -> Client:
        """Return a connection that the broker has accepted.

        Args:
            handler: Handles its packets.
            clean: Whether to start a session that ends with the connection.

        Raises:
            OSError: The broker cannot be reached, or rejects the connection.
        """
        client, is_unsure = await self._connect(handler, clean=clean)
        if is_unsure and self.version is not MqttVersion.MQTT5:
            self._has_made_session |= not client.session_present
            await end_session(client)
            self.version = MqttVersion.MQTT5
            client, _ = await self._connect(handler, clean=clean)
        if self._has_made_session:
            self._has_made_session = False
            client.connack = client.connack._replace(session_present=False)
        return client

    def on_failure(self, error: Exception) -> None:
        """Prepare for the next attempt, which may get more time or another password."""
        self._address = self._address.after(error)

    async def connect_query(self, handler: Handler) -> Client:
        """Return a second connection, for a `RetainedQuery`. Raises OSError."""
        return await self._dial(self.connect_packet("-ask"), handler)

    async def _dial(self, packet: bytes, handler: Handler) -> Client:
        return await connect(self._lookup, self._address.tls, packet, handler, self._address.timers)

    def connect_packet(self, suffix: str = "", *, clean: bool = True) -> bytes:
        """Encode a CONNECT.

        Args:
            suffix: Appended to the client id. The bridge bit is set only if there is no suffix.
            clean: Whether to start a session that ends with the connection.
        """
        client_id, address = self._client_id + suffix, self._address
        mqtt5 = self.version is MqttVersion.MQTT5
        # By default, Mosquitto allows sessions that never expire. Other brokers keep them for as long as they allow.
        expiry_s = 0 if clean else NEVER_S
        if mqtt5 and suffix:  # see `RetainedQuery`
            clean, expiry_s = False, QUERY_SESSION_S
        return packets.encode_connect(
            client_id,
            address.timers.keep_alive_s,
            mqtt5=mqtt5,
            clean_session=clean,
            session_expiry_s=expiry_s,
            bridge=self.version is MqttVersion.BRIDGE_BIT and not suffix,
            username=address.username,
            password=address.password,
        )

    async def _connect(self, handler: Handler, *, clean: bool) -> tuple[Client, bool]:
        """Try the versions in order. Return the client, and whether an attempt has got no CONNACK."""
        is_unsure = False
        while True:
            try:
                return await self._dial(self.connect_packet(clean=clean), handler), is_unsure
            except (ConnectionError, NoConnackError) as error:
                is_unanswered = type(error) is ConnectionError or (
                    isinstance(error, NoConnackError) and self.version is MqttVersion.MQTT5
                )
                is_rejected = isinstance(error, BrokerRefusedError) and error.is_for_version
                if self.version not in _OLDER or not (is_unanswered or is_rejected):
                    self.version = MqttVersion.MQTT5
                    raise
                is_unsure = is_unsure or is_unanswered
                self.version = _OLDER[self.version]


async def end_session(client: Client) -> None:
    """Send DISCONNECT, and return when the connection has closed."""
    client.disconnect()
    await asyncio.wait([client.closed], timeout=DISCONNECT_S)
    client.close()

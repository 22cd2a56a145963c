"""`PluginSession`: amqtt's `Session`, as the description of a client for plugins. The server has the real session."""

from __future__ import annotations

import time
from hashlib import blake2b
from typing import TYPE_CHECKING

from amqtt.session import Session as AmqttSession

from flockmq_broker.mqtt.client_packets import ACCEPTED, Connect
from flockmq_broker.mqtt.limits import CLIENT_ID_BYTES_MAX
from flockmq_broker.mqtt.tolerant import text
from flockmq_broker.server.links.link import claimed_device
from flockmq_broker.topics.topic_names import forbidden_character

if TYPE_CHECKING:
    import ssl

    from flockmq_broker.server.clients.sessions.session import Session


def server_id(client_id: str) -> str:
    """Map a client id to one that the server accepts. amqtt also allows long ids, and those that links reserve."""
    if len(client_id.encode()) > CLIENT_ID_BYTES_MAX or forbidden_character(client_id):
        digest = blake2b(client_id.encode(), digest_size=16).hexdigest()
        return f"amqtt/{client_id[:20]!a}-{digest}"
    return client_id if claimed_device(client_id) is None else f"amqtt/{client_id}"


class _Transitions:
    """Replaces amqtt's session state machine, which takes 25 kB in reference cycles and most of a login's CPU time."""

    state = "new"

    def is_new(self) -> bool:
        return self.state == "new"

    def is_connected(self) -> bool:
        return self.state == "connected"

    def is_disconnected(self) -> bool:
        return self.state == "disconnected"


class PluginSession(AmqttSession):  # type: ignore[misc]  # amqtt ships no types, so its base is Any
    """One login. Once the plugins have seen it, only amqtt's thread changes it."""

    def __init__(self, connect: Connect, peer: tuple[str, int], tls: ssl.SSLObject | None) -> None:
        super().__init__()
        self.client_id = connect.client_id
        self.clean_session: bool | None = connect.clean
        self.is_of_plugin = False
        """Whether a plugin has created it, and no client."""
        self.username, self.keep_alive = connect.username, connect.keep_alive_s
        self.password = None if connect.password is None else text(connect.password)
        self.remote_address, self.remote_port = peer[:2]
        self.ssl_object = tls
        self.will_flag, self.will_qos, self.will_retain = connect.will is not None, 0, False
        if connect.will is not None:
            self.will_topic, self.will_message, self.will_qos, self.will_retain, *_ = connect.will
        self.identity = self.username, self.password, tls and tls.getpeercert(binary_form=True)
        """The credentials. A later login inherits the session's `attributes` only if its credentials are equal."""
        self.principal = (self.username, self.identity[2]) if self.username else self.identity
        """Who has logged in. A named user stays the same when its password or token is renewed."""
        self.served: Session | None = None
        """The server's session, once there is one."""

    def _init_states(self) -> None:
        self.transitions = _Transitions()

    def set_connected(self, *, is_connected: bool) -> None:
        """Record that the client has come or gone."""
        self.transitions.state = "connected" if is_connected else "disconnected"
        self.last_disconnect_time = None if is_connected else int(time.time())
        if is_connected:
            self.last_connect_time = int(time.time())

    @property
    def inflight_in_count(self) -> int:
        """The number of messages at QoS 2 that the client has not released."""
        return 0 if self.served is None else len(self.served.replies.incoming)

    @property
    def inflight_out_count(self) -> int:
        """The number of messages that the client has not acknowledged."""
        return 0 if self.served is None else self.served.window.count

    @property
    def retained_messages_count(self) -> int:
        """The number of messages that wait for the client."""
        return 0 if self.served is None else self.served.waiting


def made_up_login(
    client_id: str, name: str | None, password: str | None, address: str = "127.0.0.1"
) -> PluginSession:
    """Return a login that has no connection."""
    secret = None if password is None else password.encode()
    connect = Connect(ACCEPTED, client_id, username=name, password=secret)
    return PluginSession(connect, (address, 0), None)

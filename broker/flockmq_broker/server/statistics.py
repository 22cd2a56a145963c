"""Statistics of the embedded broker, its bridges and its hubs. Counters start at zero with the process."""

from dataclasses import dataclass, field
from typing import NamedTuple

from flockmq_broker.storage.delivery_log.losses import LogStatistics


@dataclass(slots=True)
class Counters:
    """Counts since start."""

    messages_in: int = 0  # PUBLISH from clients, without link frames
    messages_out: int = 0  # PUBLISH to clients, without link frames
    packets_in: int = 0  # of any type, links included
    packets_out: int = 0  # of any type, to clients
    bytes_in: int = 0  # links included
    bytes_out: int = 0
    shed: int = 0  # QoS 0 messages dropped for subscribers that read too slowly
    dropped_offline: int = 0  # QoS 1 and 2 messages that waited for a client, and were dropped
    last_dropped_offline: str = ""  # client id
    slow_consumers: int = 0  # clients disconnected because they read too slowly
    too_long_for_client: int = 0  # messages over an MQTT 5 client's maximum packet size
    malformed: int = 0  # connections closed because of what the peer sent
    ignored: int = 0  # publishes on topics that no client may write: $... and mesh/...
    forbidden: int = 0  # publishes on topics that this client may not write
    unfit: int = 0  # invalid publishes and wills: control characters, or too long
    last_unfit: str = ""  # the reason, and who published
    last_forbidden: str = ""  # the topic, and who published
    subscriptions_refused: int = 0  # filters answered with 0x80 in the SUBACK
    refused: int = 0  # QoS 0 publishes dropped, or clients disconnected: the node was full
    wills_refused: int = 0  # clients refused because all wills together are too long
    logins_refused: int = 0  # wrong or missing user name or password, or refused by a plugin
    # Passwords not checked (throttled): too many at once, or too many wrong.
    logins_put_off: int = 0
    last_login_refused: str = ""  # the latest of either kind: the reason and the address
    plugin_failures: int = 0  # questions on which a plugin of amqtt raised or timed out
    last_plugin_failure: str = ""
    connections_refused: int = 0  # over the connection limit or the rate limit
    last_connection_refused: str = ""  # who, and the reason
    handshakes_dropped: int = 0  # dropped because too many were pending
    timed_out: int = 0  # no CONNECT in time, or silent for longer than the keep-alive allows
    not_committed: int = 0  # commands disconnected because their publishes could not be stored
    last_slow_consumer: str = ""  # client id and reason
    shared_ids: int = 0  # times that clients with a duplicate id kept disconnecting each other
    last_shared_id: str = ""


@dataclass(frozen=True, slots=True)
class BrokerStatistics:
    """The broker's current gauges, and its counters."""

    connections: int
    clients: int  # connected ones; links are not among them
    sessions: int
    subscriptions: int
    counters: Counters
    users: int | None = None  # the number of users with a password; None: names are ignored
    users_problem: str = ""  # why no user can log in at present
    crowd: str = ""  # the common prefix of the sessions that fill all slots; empty: some are free
    filter_crowd: str = ""  # who has the most subscriptions, while no more fit; else empty
    log: LogStatistics = field(default_factory=LogStatistics)  # backlogs and losses


class BridgeStatistics(NamedTuple):
    """The state of a bridge, for `flockmq status`."""

    name: str
    address: str
    state: str
    """`active`; `standby` if another device is active, or none is yet; `away` if disconnected."""
    last_failure: str
    """Why the bridge is disconnected. Otherwise a warning, or what the broker refuses."""
    knows_bridges: bool
    """Whether the broker suppresses echoes of this device's messages, through MQTT 5 or the bridge bit."""
    waiting: int
    """Messages that the broker has not acknowledged."""
    counters: dict[str, int]
    mqtt: str = ""
    """The version of MQTT in use; empty while disconnected."""
    silent_s: float = 0.0
    """While disconnected: how long the broker had already been silent when the connection was closed."""


class HubStatistics(NamedTuple):
    """The state of a hub, for `flockmq status`."""

    name: str
    """The hub's address."""
    connected: bool
    last_failure: str
    integrity: str
    """`tag` if there is a key, else `none`."""
    peers: dict[str, bool]
    """Whether there is a session, by peer."""
    counters: dict[str, int]
    """Envelopes with a wrong tag (`refused`; `of_strangers` if the sender has no session), of an older session
    (`stale`), `repeated`, `early`, `lost`, or dropped because the hub does not read
    (`unsent`); and devices beyond PEERS_MAX or KNOWN_MAX (`no_room`)."""
    silent_s: float = 0.0
    """While disconnected: how long the broker had already been silent when the connection was closed."""

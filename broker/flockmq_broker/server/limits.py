"""The limits of the embedded broker, each with its reason.

Assumes: a device like a Raspberry Pi that also runs an agent, within 150 MB. On failure: a client that exceeds a limit
is refused, slowed down or disconnected (`sessions/session.py`, `clients/connection.py`). Each case is counted in
`statistics()`.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

from flockmq_broker.mesh.limits import CACHED_CHARACTERS_MAX
from flockmq_broker.mesh.wire.topic_cache import CACHED_TOPICS_MAX
from flockmq_broker.mqtt.limits import KIB, MESSAGE_BYTES_MAX, MIB

# Maximum clients in one will query to the mesh, 80 bytes each: see `wills/registry.py`.
QUESTION_WILLS_MAX: Final = 1000

# The HTTP request that opens a WebSocket, cookies included; servers usually accept 8 KiB.
REQUEST_BYTES_MAX: Final = 16 * KIB
# Maximum size of one WebSocket message from an admitted client. A message may hold several packets.
WEBSOCKET_MESSAGE_BYTES_MAX: Final = 2 * MIB

# Size of one socket read: about 500 small messages, which take 2 ms. With more, one busy client would delay the others.
READ_BYTES: Final = 64 * KIB

# Time slice per turn for reading from and writing to all clients together, before links, timers and the agent run. It
# is half the time of one read, since what is read must also be stored and sent. Without it, eight clients that send as
# fast as they can, or a SUBSCRIBE with a thousand filters over a full retained map, would take tens of milliseconds.
TURN_SLICE_S: Final = 0.001
# The pause between two such slices of deferred work, where neighbours are linked. A flood of messages then takes two
# thirds of a core instead of nine tenths, and delays obstacles by 2.7 ms; with 1 ms it is 3.8 ms, without a pause 5.8
# ms (measured on a machine with two cores). The price: beside a neighbour, a client that sends 130 bytes flat out
# achieves 77,000 messages a second at QoS 0 instead of 162,000, and 52,000 at QoS 1 instead of 114,000. Its median
# latency at 500 a second stays the same.
SLICE_PAUSE_S: Final = 0.002
# Bytes that a link's socket may buffer before the mesh holds back the rest: two frames.
LINK_AHEAD_BYTES: Final = 128 * KIB
# Time slice per turn for reading from all accepted links. A neighbour with small signed bundles costs a millisecond per
# 2 KB.
LINK_SLICE_S: Final = 0.002


@dataclass(frozen=True, slots=True)
class Limits:
    """Limits that a test or a small device may change."""

    # Admitted clients. Together with the reserved slots, this stays under the usual limit of 1024 open files per
    # process, which the store shares.
    connections_max: int = 512
    # Token bucket for new connections from one address, or one IPv6 network (`transport/addresses.py`). The burst
    # allows all clients to reconnect at once after a restart, since containers and NAT hide many behind one address.
    # The rate costs a Pi a fifth of a core, at an estimated 4 ms per TLS handshake.
    connections_burst_per_address: int = 512
    connections_per_address_per_s: float = 50.0
    # A connection beyond that rate waits for its token, so a script that connects for each message is slowed down and
    # loses nothing. This wait admits 100 such scripts at once, which is within `unauthenticated_max`, and is below the
    # timeouts of clients.
    connection_wait_s_max: float = 2.0
    # Addresses and networks that have a token bucket; LRU eviction.
    addresses_max: int = 1024
    # The largest payload that a client of MQTT 3 may publish. Only amqtt's port accepts more than the fleet carries.
    message_bytes_max: int = MESSAGE_BYTES_MAX
    # Buffered bytes of all connections together: incomplete packets, and unhandled data of disconnected clients. 512
    # clients that each start the largest message would need 512 MiB.
    incomplete_bytes_max: int = 32 * MIB
    # Wills of all connections together, topics included: 64 of the largest, or 8 KiB for each of 512 clients. Beyond
    # it, a client with a will is refused.
    wills_bytes_max: int = 4 * MIB
    # How long other devices have to answer that a lost client is connected to them. An answer takes milliseconds over
    # cables and half a second over a few radio hops, and a client that moves needs about as long.
    will_answer_s: float = 2.0
    # How long after a start a client without a keep-alive may reconnect before its will is due. The value is an
    # estimate.
    reconnect_s: float = 60.0
    # Persistent sessions, which use memory even without a connection. Beyond this, the least used one is evicted.
    sessions_max: int = 1024
    # Home Assistant in a large house has 5,000 subscriptions. A filter costs 600 bytes (measured with 50,000).
    subscriptions_per_session_max: int = 20_000
    # Each client has a cache of the topics that it may write, and one of access decisions. The caches of one kind
    # together grow to the size of any topic cache. Beyond it, each is emptied when it reaches a multiple of the block
    # size, so that no client takes the cache of another away.
    cached_topics_max: int = CACHED_TOPICS_MAX
    cached_topics_block: int = 1024
    # Limits for all sessions together: enough for a few large sessions. A filter level costs 370 bytes (measured), so
    # the second limit bounds the deepest filters to 74 MB.
    subscriptions_max: int = 50_000
    subscription_levels_max: int = 200_000
    # Five levels per filter on average, so that no single session uses up the total.
    subscription_levels_per_session_max: int = 100_000
    # Distinct patterns of wildcard positions in all filters, counted at each depth. Matching a topic visits each, at
    # 0.3 us (measured). The tools of a fleet need tens; 1,024 filters that alternate `+` and words could make a
    # million.
    subscription_shapes_max: int = 1024

    # Timeout from connecting to CONNECT. A slow radio needs a few seconds for the handshake.
    connect_timeout_s: float = 10.0
    # Connections from proxies whose PROXY header is incomplete; beyond this the oldest is closed. A proxy sends it at
    # once, so they are at most those that one turn accepts from the listeners' backlogs.
    proxy_headers_max: int = 256
    # Timeout from CONNECT to CONNACK: enough to check 75 different passwords on a Pi, at an estimated 0.8 s each.
    authentication_s: float = 60.0
    # Clients whose passwords wait to be checked, one at a time: enough for the boards of a large house after a restart.
    # Beyond this, the address with the most loses its newest. The duration of a check is set in
    # `flockmq_broker/security/users/passwords.py`.
    passwords_waiting_max: int = 128
    # Token bucket for one address's wrong passwords. The rate allows 8,640 guesses a day.
    passwords_burst_per_address: int = 16
    passwords_per_address_per_s: float = 0.1
    # The pause after a wrong password, in multiples of the check's duration. All guesses together then take 20 % of one
    # core.
    wrong_password_pauses: float = 4.0
    # Timeout for one request to amqtt's plugins, which may query a server. The value is an estimate.
    plugin_answer_s: float = 5.0
    # While a plugin fails, it is asked again at this interval. A client's packet waits for as long as the plugin's
    # server may take to restart, and then the client is disconnected without an answer. Both values are estimates.
    plugin_retry_s: float = 1.0
    plugin_outage_s: float = 30.0
    # A TLS or WebSocket handshake takes milliseconds, or perhaps two seconds on a Pi behind a mobile network.
    handshake_s: float = 10.0
    # Concurrent handshakes, for TLS and WebSocket separately, 50 KB each. Beyond this the oldest is dropped, which is
    # rarely an honest client's.
    handshakes_max: int = 64
    # TLS handshakes that start per second, evenly spread, over all addresses. One takes an estimated 4 ms on a Pi (0.8
    # ms on an x86 server, measured), so this is a fifth of a core, and never delays other work by more than one
    # handshake.
    handshakes_per_s: float = 50.0
    # Connections that wait for their TLS handshake, one file descriptor each. A full queue is served within 2.5 s, when
    # most clients give up and retry.
    waiting_handshakes_max: int = 128
    # Reserved slots in addition to `connections_max`, which ordinary clients cannot take: one per link for neighbours
    # (`links/link.py`), and a few for operators' terminals and flockmq's own commands on the device.
    neighbours_max: int = 64
    operators_max: int = 16
    # Connections with one member's certificate. A message to all of them takes a write of 10 us each. A person runs a
    # few programs, a site's computer a few dozen.
    connections_per_member_max: int = 32
    # Connections that have not sent CONNECT, per listener. Beyond this the oldest is closed. Clients send CONNECT at
    # once.
    unauthenticated_max: int = 128
    # Such connections on both listeners together while all slots are taken, so that each client can be sent the reason
    # for its refusal.
    unauthenticated_when_full_max: int = 64
    # Disconnected clients whose sockets linger, for two seconds each, so that they can read the reason. Beyond this,
    # the oldest is aborted.
    leaving_max: int = 64
    # The longest keep-alive of an MQTT 5 client, which is reported in CONNACK. With a longer one, a lost client would
    # keep its slot for hours.
    keep_alive_s_max: int = 3600
    # MQTT 3.1.1 section 3.1.2.10.
    keep_alive_factor: float = 1.5

    # QoS 0 messages that wait for one session's congested socket: three of the largest, whose bytes the sessions share.
    # Beyond this, the oldest are dropped.
    qos0_queue_bytes_max: int = 4 * MIB
    # QoS 1 and 2 messages of one session that were sent and not acknowledged: wide enough for one read of 64 KiB of
    # small messages (about 500).
    inflight_messages_max: int = 1024
    # Unless a client names a Receive Maximum, its window is what it acknowledges in this time, which is well below any
    # keep-alive. The window begins at, and never falls below, Mosquitto's size (`clients/queues/in_flight.py`).
    inflight_s: float = 1.0
    inflight_messages_min: int = 20
    # A client that leaves its first full window unacknowledged for this long acknowledges in batches, and gets the
    # widest window. One that really needs this long for a message misses its pings behind the narrowest, too.
    first_acknowledgement_s: float = 5.0
    inflight_bytes_max: int = MIB
    # QoS 1 and 2 messages that wait for that window in the session's own queue; later ones wait in the delivery log.
    # This is twice `lag_messages`, so that a burst from a local publisher stays off the disk.
    queue_messages_max: int = 10_000
    queue_bytes_max: int = 8 * MIB
    # Total size of all queues and windows. Above half of it, waiting messages go to the log. Above the limit, the
    # client with the most is disconnected, and the older half of its queue is dropped. On a Pi Zero 2 W, the systemd
    # unit allows 300 MB, of which a device needs 100. The total is checked each time 1/64 of the limit has been routed.
    queued_bytes_max: int = 128 * MIB
    # Up to this many subscribers of a message, each absent one gets a copy in its queue. With more, the message is
    # logged once for all of them.
    copies_max: int = 8
    # Messages that wait in all shared subscriptions together: 100 a second for an hour.
    shared_messages_max: int = 350_000
    shared_bytes_max: int = 64 * MIB
    # Back pressure: a connected client lags once its queue has grown by this much, until the growth is back to three
    # quarters of it. Meanwhile local publishers get no PUBACK or PUBREC, which stops them at their own window (20 for
    # most clients), but for at most `lag_max_s`. So a client that never catches up delays them only once.
    lag_messages: int = 5_000
    lag_bytes: int = 4 * MIB
    lag_max_s: float = 2.0
    # Retained messages that wait for one subscriber. They are references, so many are cheap. The limit stops a client
    # that subscribes again and again without reading.
    replay_messages_max: int = 100_000
    # Messages of shared subscriptions that one member has not acknowledged: paho's window. More would make fast members
    # wait for slow ones.
    shared_in_flight_max: int = 20
    # Maximum topic aliases in each direction of an MQTT 5 connection. Each stores a topic of up to 1 KB.
    topic_aliases_max: int = 64
    # QoS 2 packet ids that a client has used and not released.
    incoming_qos2_max: int = 4096

    # Watermarks of a socket's write buffer. QoS 0 pauses above high, and resumes below low. Above the maximum, which
    # only acknowledgements and in-flight messages can reach, the client is disconnected.
    unsent_bytes_high: int = 256 * KIB
    unsent_bytes_low: int = 64 * KIB
    unsent_bytes_max: int = 8 * MIB
    # The watermark for links. Once the buffer has exceeded it, the node is called when half of it is left. Below it, a
    # whole frame fits anyway (`UNSENT_HIGH_BYTES` in `flockmq_broker/mqtt/packet_connection.py`).
    link_unsent_bytes_low: int = 32 * KIB

    # How long a publisher is stalled while the node is full, and the retry interval. A reconnecting client waits
    # equally long for the remaining messages of its previous connection to be handled.
    refused_stall_s: float = 10.0
    refused_retry_s: float = 0.02

    def is_cache_full(self, topic: str, size: int, all_sizes: Iterable[int]) -> bool:
        """Return whether a client's cache of this size must be emptied for a new topic, given the sizes of all.

        Very long topics fill only the first block, since they would multiply the memory of a full cache.
        """
        if len(topic) > CACHED_CHARACTERS_MAX:
            return size >= self.cached_topics_block
        return (
            size > 0
            and size % self.cached_topics_block == 0
            and sum(all_sizes) >= self.cached_topics_max
        )

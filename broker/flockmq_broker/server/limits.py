"""The limits of the embedded broker, each with its reason.

Assumes: a device like a Raspberry Pi that also runs an agent, within 150 MB. On failure: a client that exceeds a limit
is refused, slowed down or disconnected (`sessions/session.py`, `clients/connection.py`). Each case is counted in
`statistics()`.
"""

from dataclasses import dataclass
from typing import Final

from flockmq_broker.mqtt.limits import KIB, MIB

# Clients in one question to the mesh, 80 bytes each: see `wills/registry.py`.
QUESTION_WILLS_MAX: Final = 1000

# The HTTP request that opens a WebSocket, cookies included; servers usually accept 8 KiB.
REQUEST_BYTES_MAX: Final = 16 * KIB
# One WebSocket message, which may hold several packets, once the client was admitted.
WEBSOCKET_MESSAGE_BYTES_MAX: Final = 2 * MIB

# One read: about 500 small messages, which take 2 ms. With more, one busy client would delay the others.
READ_BYTES: Final = 64 * KIB

# How long all clients together may be read from and written to in one turn, before links, timers and the agent run:
# half the time of one read, since what is read must also be stored and sent. Without it, eight clients that send as
# fast as they can, or a SUBSCRIBE with a thousand filters over a full retained map, would take tens of milliseconds.
TURN_SLICE_S: Final = 0.001
# The pause between two such slices of deferred work, where neighbours are linked. A flood of messages then takes two
# thirds of a core instead of nine tenths, and delays obstacles by 2.7 ms; with 1 ms it is 3.8 ms, without a pause 5.8
# ms (measured on a machine with two cores). The price: beside a neighbour, a client that sends 130 bytes flat out
# achieves 77,000 messages a second at QoS 0 instead of 162,000, and 52,000 at QoS 1 instead of 114,000. Its median
# latency at 500 a second stays the same.
SLICE_PAUSE_S: Final = 0.002
# What a link's socket may hold before the mesh keeps the rest: two frames.
LINK_AHEAD_BYTES: Final = 128 * KIB
# How long all links that neighbours have dialled may be read from in one turn. A neighbour with small signed bundles
# costs a millisecond for each 2 KB.
LINK_SLICE_S: Final = 0.002


@dataclass(frozen=True, slots=True)
class Limits:
    """Limits that a test or a small device may change."""

    # Clients that were admitted. Together with the places below this stays under the usual limit of 1024 open files per
    # process, which the store shares.
    connections_max: int = 512
    # New connections from one address, or one IPv6 network (`transport/addresses.py`). The burst allows all clients to
    # reconnect at once after a restart, since containers and NAT hide many behind one address. The rate costs a Pi a
    # fifth of a core for TLS handshakes of 4 ms each (guess).
    connections_burst_per_address: int = 512
    connections_per_address_per_s: float = 50.0
    # Addresses and networks with such a record. The one silent for longest is removed first.
    addresses_max: int = 1024
    # Incomplete packets of all connections together, and what lost clients sent before until it is handled. 512 clients
    # that each start the largest message would need 128 MiB.
    incomplete_bytes_max: int = 32 * MIB
    # Wills of all connections together, topics included: 64 of the largest, or 8 KiB for each of 512 clients. Beyond
    # it, a client with a will is refused.
    wills_bytes_max: int = 4 * MIB
    # How long neighbours may take to answer that a lost client is connected there. An answer takes milliseconds over
    # cables and half a second over a few radio hops, and a client that moves needs about as long.
    will_answer_s: float = 2.0
    # How long a client without a keep-alive has to reconnect after a start before its will is due. Guess.
    reconnect_s: float = 60.0
    # Persistent sessions use memory without a connection. Beyond this, the least used one is removed.
    sessions_max: int = 1024
    # Home Assistant in a large house has 5,000. A filter costs 600 bytes (measured with 50,000).
    subscriptions_per_session_max: int = 20_000
    # Topics that a session is known to be allowed to write. Emptied when full; a new check takes 2 us.
    writable_topics_max: int = 1024
    # Of all sessions together: a few large ones. A level costs 370 bytes (measured), so the second limit bounds the
    # deepest filters to 74 MB.
    subscriptions_max: int = 50_000
    subscription_levels_max: int = 200_000
    # Five levels per filter, so that no session takes the levels of all.
    subscription_levels_per_session_max: int = 100_000
    # Different placements of wildcards in all filters, down to each level. Matching a topic follows each, at 0.3 us
    # (measured). The tools of a fleet need tens; 1,024 filters that alternate `+` and words could make a million.
    subscription_shapes_max: int = 1024

    # From connecting to CONNECT. A slow radio needs a few seconds for the handshake.
    connect_timeout_s: float = 10.0
    # From CONNECT to CONNACK: as long as all waiting passwords take on a Pi, at 0.8 s each (guess).
    authentication_s: float = 30.0
    # Passwords that wait to be checked, one at a time: those of all programs of a device after its restart. How long a
    # check takes is set in `flockmq_broker/security/users/passwords.py`.
    passwords_waiting_max: int = 32
    # Passwords of one address that may be waiting or wrong at once, and how many of them are forgiven per second: 8,640
    # guesses a day.
    passwords_burst_per_address: int = 16
    passwords_per_address_per_s: float = 0.1
    # The pause after a wrong password, in multiples of its check. All guesses together then take 20 % of one core.
    wrong_password_pauses: float = 4.0
    # How long amqtt's plugins may take to answer one question, for which they may ask a server. Guess.
    plugin_answer_s: float = 5.0
    # Decisions of topic-access plugins that are remembered for one client, 250 bytes each (guess).
    topic_decisions_max: int = 1024
    # A TLS or WebSocket handshake takes milliseconds, or perhaps two seconds on a Pi behind a mobile network.
    handshake_s: float = 10.0
    # Handshakes at once, of each kind, 50 KB each. Beyond it the oldest is dropped, which is rarely an honest client's.
    handshakes_max: int = 64
    # TLS handshakes that start per second, evenly spread, of all addresses together. One takes 4 ms on a Pi (guess; 0.8
    # ms on an x86 server, measured), so this is a fifth of a core, and never delays others by more than one handshake.
    handshakes_per_s: float = 50.0
    # Connections that wait for their TLS handshake, one file descriptor each. All have had their turn after 2.5 s, when
    # most clients give up and retry.
    waiting_handshakes_max: int = 128
    # Places beside `connections_max`, which ordinary clients cannot take: one per link for neighbours
    # (`links/link.py`), and a few terminals for operators and flockmq's own commands on the device.
    neighbours_max: int = 64
    operators_max: int = 16
    # Connections with one member's certificate. A message to all of them takes a write of 10 us each. A person runs a
    # few programs, a site's computer a few dozen.
    connections_per_member_max: int = 32
    # Connections without CONNECT, of each listener. Beyond it the oldest is closed. Clients send CONNECT at once.
    unauthenticated_max: int = 128
    # The same of both listeners while all places are taken, so that each client gets the reason why it is refused.
    unauthenticated_when_full_max: int = 64
    # Disconnected clients that may still read why, for two seconds each. Beyond it, the first is cut off.
    leaving_max: int = 64
    # The longest keep-alive of an MQTT 5 client, which gets it in CONNACK. With a longer one, a lost client would
    # keep its place for hours.
    keep_alive_s_max: int = 3600
    # MQTT 3.1.1 section 3.1.2.10.
    keep_alive_factor: float = 1.5

    # QoS 0 messages that wait for one session's congested socket: three of the largest, whose bytes the sessions share.
    # The oldest are dropped.
    qos0_queue_bytes_max: int = 4 * MIB
    # QoS 1 and 2 messages of one session that were sent and not acknowledged: wide enough for one read of 64 KiB of
    # small messages (about 500). In MQTT 3.1.1 a client cannot ask for fewer.
    inflight_messages_max: int = 1024
    inflight_bytes_max: int = MIB
    # QoS 1 and 2 messages that wait for that window in the session's own queue; later ones wait in the delivery log.
    # Twice what lets a client lag, so that a burst of a local publisher stays off the disk.
    queue_messages_max: int = 10_000
    queue_bytes_max: int = 8 * MIB
    # All these queues and windows together. From half of it on, waiting messages go to the log. Beyond it, the client
    # with most is disconnected, and the older half of its queue is dropped. On a Pi Zero 2 W, the systemd unit allows
    # 300 MB, of which a device needs 100. Checked after each 1/64 of it.
    queued_bytes_max: int = 128 * MIB
    # Subscribers of one message, up to which the absent ones get a copy in their queues. With more, it is logged once.
    copies_max: int = 8
    # Messages that wait in all shared subscriptions together: 100 a second for an hour.
    shared_messages_max: int = 350_000
    shared_bytes_max: int = 64 * MIB
    # By how much a connected client's queue grows before the client lags, until three quarters of that are left. Local
    # publishers get no PUBACK and PUBREC meanwhile, which stops them at their own window (20 for most clients), but for
    # `lag_max_s` at most. So a client that does not catch up holds them up only once.
    lag_messages: int = 5_000
    lag_bytes: int = 4 * MIB
    lag_max_s: float = 2.0
    # Retained messages that wait for one subscriber. They are references, so many are cheap. Stops a client that
    # subscribes again and again without reading.
    replay_messages_max: int = 100_000
    # Messages of shared subscriptions that one member has not acknowledged: paho's window. More would make fast members
    # wait for slow ones.
    shared_in_flight_max: int = 20
    # Topic aliases that an MQTT 5 client may set, and that it gets at most. Each keeps a topic of up to 1 KB.
    topic_aliases_max: int = 64
    # QoS 2 packet ids that a client has used and not released.
    incoming_qos2_max: int = 4096

    # Socket buffers. QoS 0 waits above high, and continues below low. Above the maximum, which only acknowledgements
    # and messages in flight can reach, the client is disconnected.
    unsent_bytes_high: int = 256 * KIB
    unsent_bytes_low: int = 64 * KIB
    unsent_bytes_max: int = 8 * MIB
    # The same for links. Once the buffer was above this, the node is called when half of it is left; up to this there
    # is room for a whole frame anyway (`UNSENT_HIGH_BYTES` in `flockmq_broker/mqtt/packet_connection.py`).
    link_unsent_bytes_low: int = 32 * KIB

    # How long a publisher is not read from while the node is full, and the interval between attempts. A client that
    # connects again waits as long for the messages of its former connection.
    refused_stall_s: float = 10.0
    refused_retry_s: float = 0.02

"""The limits and intervals of the mesh core, with the reason for each value.

Names end in their unit. Values that have not been measured are marked as estimates.
"""

from typing import Final

MS: Final = 1_000_000
"""Nanoseconds in a millisecond."""

# Messages, bundles and frames
MESSAGE_BYTES_MAX: Final = 256 * 1024
"""Maximum payload of one message in a bundle. It is part of the protocol."""
LARGE_MESSAGE_BYTES_MAX: Final = 1024 * 1024
"""Maximum payload of a large message, which is sent in pieces: zigbee2mqtt's list of 200 devices, or an image."""
PIECE_BYTES: Final = 60 * 1024
"""Payload of one piece of a large message. It fits into a frame, so urgent messages can overtake after each piece."""
PIECES_TURN_MAX: Final = 2
"""The most pieces of large messages that a device publishes in one turn. A piece takes 0.15 ms to encode, store and
send (measured), about as long as a whole turn without pieces."""
PIECES_PAUSE_MS: Final = 2
"""Minimum time between two turns that publish pieces of large messages, so that neighbours can process the previous
pieces. With 1 ms, concurrent urgent messages took up to a sixth longer (p99, three devices on two cores, measured). The
pause limits a device to 60 MB/s."""
PIECES_BYTES_MAX: Final = 180 * 1024
"""Bytes of large messages in flight to one neighbour: three pieces. Together with a preceding frame, they are no longer
than one message of MESSAGE_BYTES_MAX."""
PIECES_NEAR_BYTES_MAX: Final = 60 * 1024
"""Bytes of large messages in flight to a neighbour with a short round trip: one piece, since the next follows soon."""
PIECES_NEAR_MS: Final = 10
"""The round trip below which a neighbour gets large messages one piece at a time. One piece per round trip then gives 6
MB/s. An estimate, not measured."""
PIECES_NEAR_WAIT_MS: Final = 100
"""How long the next piece of a large message waits for the answer to a ping, on a link with a short round trip. An
estimate, not measured."""
PIECES_WAIT_MS: Final = 1_000
"""How long further pieces of a large message wait for the answer to a ping, which a hub may lose, on a link whose round
trip exceeds PIECES_NEAR_MS. An estimate, not measured."""
PIECE_AGE_MS: Final = 1_000
"""How far a piece of a large message is backdated, so that it counts as expired and is not delivered on its own. This
is more than a clock may be set back by. An estimate, not measured."""
BEST_EFFORT_PIECES_MS: Final = 10_000
"""Lifetime of the pieces of a QoS 0 message, whose subscribers expect recent data. An estimate, not measured."""
TOPIC_CHARACTERS_MAX: Final = 1024
"""Maximum topic length. MQTT allows 65,535 bytes, but real topics are far below a thousand, and retained maps store
every topic."""
LIFETIME_MS_MAX: Final = 2**32 - 2
"""The longest lifetime of a bundle. In a frame, the next number means that it does not expire."""
PROPERTIES_BYTES_MAX: Final = 16 * 1024
"""Maximum size of the MQTT 5 properties of one message; AWS IoT accepts 8 KiB."""
BUNDLE_BYTES_MAX: Final = 64 * 1024
"""A bundle is finished early at this size. Throughput is already flat at 50 to 200 messages a bundle (measured)."""
FRAME_BYTES_MAX: Final = 64 * 1024
"""Maximum size of a frame, one MQTT publish between neighbours: about 0.5 ms on 1 Gbit/s, 50 ms on a 10 Mbit/s radio.
"""
ORIGIN_BYTES_MAX: Final = 32
"""Maximum length of a device id. The topic contract allows `[a-z0-9-]{1,32}`."""
BUNDLE_MESSAGES_MAX: Final = 4096
"""Messages in one bundle, to bound the work that a header can announce. 64 KiB hold about 4,000 of the smallest."""
BODY_BYTES_MAX: Final = MESSAGE_BYTES_MAX + FRAME_BYTES_MAX
"""Maximum size of a bundle body: one message of the largest size with its properties, or as many messages as fit into
BUNDLE_BYTES_MAX, with their overhead."""
FRAME_RECORDS: Final = 32
"""Records after which a sender begins a new frame. A receiver handles a frame without a break, at about 0.05 ms for
each small bundle (measured), so a backlog of them pauses its event loop for no longer than a link's time slice."""
COMPRESS_BYTES_MIN: Final = 256
"""Smallest body that is compressed: two short JSON messages, which shrink to half in 5 us (measured). A single message
does not shrink."""
PACKED_BODY_BYTES_MAX: Final = 2048
"""Largest body with flockmq's own topics that is compressed for a link as a PACKED record, which halves a single
message. Longer bodies shrink nearly as much when their origin compresses them."""
COMPRESSION_RATIO_MAX: Final = 64
"""Limits how much a received byte can expand. Repetitive JSON reaches 5 to 15. LZ4 allows 255, which would let a few
bytes cause more work than as many bytes in small bundles."""
TAG_BYTES_MAX: Final = 256
"""Maximum size of an integrity tag. A key, a SHA-256 digest and a signature take 112 bytes; the rest is reserve."""
CERTIFICATE_BYTES_MAX: Final = 4_096
"""Maximum size of an origin's certificate in DER. With a few host names a certificate has 600 bytes."""

# Certificates, replays and permissions
PARKED_RECORDS_MAX: Final = 256
"""Bundles that wait for their origin's certificate, for one round trip. An estimate, not measured."""
PARKED_BYTES_MAX: Final = 2 * 1024 * 1024
"""Bytes of the bundles that wait for a certificate: a quarter of WAITING_BYTES_MAX."""
CERTIFICATE_RETRY_MS: Final = 1_000
"""Interval between requests for the same certificate to one neighbour: ten round trips over a radio. An estimate, not
measured."""
CERTIFICATE_REQUESTS_MAX: Final = 4_096
"""Certificate requests that are remembered: enough to ask two neighbours about 2,000 devices."""
CERTIFICATES_PER_RECORD_MAX: Final = 16
"""Certificates in one record. Half a frame holds eight of the largest size, or sixty of the usual one."""
REPLAY_MARGIN_MS: Final = 60_000
"""A bundle counts as a replay if it is past its lifetime by more than this margin, or was stamped this long before this
device joined. A device that does not know the time sets its clock from its first neighbour, so only its earlier stamps
are in the past. An estimate, not measured."""

REFUSED_ORIGINS_MAX: Final = 32
"""Origins whose refused messages are counted by name; nobody reads a longer list. An estimate, not measured."""

# Streams and logs
STREAMS_MAX: Final = 20_000
"""Streams, which are (origin, lane) pairs: 2,000 devices that use every lane. About 300 bytes each. Before the
table is full, the origins that have been silent longest are forgotten (`departures.py`)."""
FORGOTTEN_BYTES: Final = 32 * 1024
"""Size of the Bloom filter of forgotten origins. With 20,000 names, its false-positive rate is 1 %."""
LOG_BYTES_MAX: Final = 32 * 1024 * 1024
"""Reliable bundles logged for repair: 30 s of 5,000 messages a second at 200 bytes. A Pi Zero 2 has 512 MB."""
LOG_STREAM_BYTES_MAX: Final = 8 * 1024 * 1024
"""Log quota for one stream of another device while no device is absent or behind: half of the 16 MB that one device may
cost another. At 1.6 MB a second it covers the five seconds that a power cut may lose."""
LOG_BUNDLES_MAX: Final = 50_000
"""The most bundles in the log. The skips that replace obsolete bundles have a separate limit of the same size. Each
entry costs about 270 bytes of objects, which LOG_BYTES_MAX does not include."""
OBSOLETE_BUNDLES_MAX: Final = 4_096
"""Expired and superseded bundles that the log holds before it replaces them by skips: half a minute in a hall of 100
observers. After a short outage a device thus gets each retained value in turn, and after a long one at most 1 MB that
it has no use for."""
OBSOLETE_BYTES_MAX: Final = LOG_BYTES_MAX // 8
"""Bytes on disk of the expired and superseded bundles that the log holds before it replaces them by skip records."""
STORED_BYTES_MAX: Final = 3 * LOG_BYTES_MAX
"""The limit on bytes on disk, separately for own, relayed and programs' bundles. It allows for a full log, the
obsolete bundles that it keeps, and those not yet deleted."""
STORED_BUNDLES_MAX: Final = 3 * LOG_BUNDLES_MAX
"""The most bundles on disk. The limit applies separately to own, relayed and programs' bundles."""
OWN_STORED_BYTES: Final = 1024 * 1024
"""Bytes of own bundles per lane that stay on disk although all devices have them, in case those lose power. About
6,000 obstacle updates, which a boot has to decode. An estimate, not measured."""
OWN_STORED_BUNDLES: Final = 1_024
"""The number of own bundles per lane that stay on disk although all devices have them, in case those lose power."""
NEWEST_ORIGIN_BYTES_MAX: Final = 4 * 1024 * 1024
"""Memory for the newest events of one device's obstacles, including removed ones: about 2,500 small events, where a
world holds 560 of each device."""
NEWEST_BYTES_MAX: Final = 16 * 1024 * 1024
"""Memory for the newest events of all devices: about 10,000 small events, where a world holds 8,192."""
WAITING_BUNDLES_MAX: Final = 1_024
"""Bundles in the reorder buffer of one stream, where they wait for a gap to close. Beyond this limit the bundle
farthest ahead is dropped, and repair fetches it again."""
HOLES_MAX: Final = 1_024
"""Ranges of streams that stay open for bundles that may still come, at about 300 bytes each. Beyond this limit the
oldest is given up. A search for all of them fits into one frame."""
SEARCHES_MAX: Final = 1_024
"""The most ranges of missing bundles that a device searches for on behalf of other devices. Equals HOLES_MAX."""
SEARCH_HOPS_MAX: Final = 16
"""The hop limit of a search for missing bundles. Equals NAME_QUERY_HOPS_MAX."""
WAITING_BYTES_MAX: Final = 8 * 1024 * 1024
"""Bytes in the reorder buffers of all streams: a quarter of the log. An estimate, not measured."""
DUPLICATE_WINDOW: Final = 1_024
"""How far a best-effort or unicast bundle may lag behind the newest and still be recognised as a duplicate. Also the
largest distance between unicast numbers in flight: four times UNICAST_FLIGHTS_MAX."""
BEST_EFFORT_TOPICS_MAX: Final = 10_000
"""Topics whose newest clock is remembered, so that an older value never follows a newer one: 1,000 devices with ten
each, at 350 bytes."""
CACHED_CHARACTERS_MAX: Final = 128
"""Longest topic that is cached. Longer topics are rare and may take 4 KB each, so tables that are bounded by their
number of topics do not keep them."""
EXPECTED_MAX: Final = 1_024
"""Remembered retained values that arrived by reconciliation before the bundle that republishes them. Beyond this limit
the bundle of a forgotten value is not delivered. An estimate, not measured."""
WILLS_KNOWN_MAX: Final = 4_096
"""Non-retained wills remembered for deduplication: eight times the clients of a device. An estimate, not measured."""
TOMBSTONE_MS: Final = 10 * 24 * 3600 * 1000
"""How long a deletion stays in the retained map before it is compacted. All releases must agree on it."""
TOMBSTONE_BUCKETS: Final = 1_024
"""Buckets of compacted tombstones, part of the stored format. A search or change touches one: 10 kB at most."""
TOMBSTONES_PER_BUCKET: Final = 432
"""The most compacted tombstones in one hash bucket. A year of 1,000 deletions a day leaves 347 in each, with a standard
deviation of 19."""
COMPACTED_TOMBSTONES_MAX: Final = TOMBSTONE_BUCKETS * TOMBSTONES_PER_BUCKET
"""Deleted topics that are remembered: fourteen months at 1,000 a day, in 10.6 MB."""
TOMBSTONE_DAYS: Final = 512
"""The number of daily checksums by which neighbours compare compacted tombstones. Days this far apart share one."""

# Retained values. The first six limits are checked where a message is published, and hold for the whole fleet.
RETAINED_TOPICS_MAX: Final = 20_000
"""Retained topics of user programs. Each takes about 700 bytes of objects (measured), so 14 MB in all."""
RETAINED_BYTES_MAX: Final = 28 * 1024 * 1024
"""Payload and topic bytes of the retained values of user programs: a hundred images of 250 KB."""
RETAINED_RECORDS_MAX: Final = 16_000
"""The most records in all shared tables: enough for a harbour of 1.6 km² in cells of 10 m. A device whose release has
no tables counts records as retained values of programs, and still has room for 4,000 other values."""
RETAINED_RECORDS_BYTES_MAX: Final = 8 * 1024 * 1024
"""Payload and topic bytes of all records of shared tables, at 500 bytes each."""
RETAINED_OWN_TOPICS_MAX: Final = 16_000
"""Retained topics of flockmq itself: 1,000 devices with twelve links, a count, a model and two tasks each."""
RETAINED_OWN_BYTES_MAX: Final = 4 * 1024 * 1024
"""Bytes of flockmq's own retained values, at 250 bytes each."""
RETAINED_CONTROL_TOPICS_MAX: Final = 4_000
"""Retained control topics: status and certificate of 1,000 devices and of as many removed ones; keys and models."""
RETAINED_CONTROL_BYTES_MAX: Final = 4 * 1024 * 1024
"""Bytes of retained control values: certificates of 1 KB, a revocation list, and a dozen of the largest manifests."""
RETAINED_WRITER_OWN_TOPICS_MAX: Final = 2_500
"""Quota for one device's retained values on flockmq's own topics, and separately on control topics: 1,000 settings or
certificates, and as many alerts or statuses. It keeps one device's programs from using up the capacity that others
need, for example for a revocation."""
RETAINED_WRITER_OWN_BYTES_MAX: Final = 3 * 1024 * 1024
"""Quota in bytes for one device's retained values on flockmq's own topics, and separately on control topics."""
RETAINED_GROWTH_DIVISOR: Final = 8
"""An existing value that grows may exceed a byte limit by the limit divided by this number. A new image seldom has the
same size as the previous one."""
RETAINED_MERGED_TOPICS_MAX: Final = 2 * (
    RETAINED_TOPICS_MAX + RETAINED_OWN_TOPICS_MAX + RETAINED_CONTROL_TOPICS_MAX
)
"""The most values in a merged map. Two partitions of a fleet that both filled up during a network split lose nothing,
unless both have also filled the tables with different keys. The objects take 56 MB; a Pi Zero 2 has 512. Beyond this
limit the oldest record or value of a program is evicted, which must be the same one on every device and release."""
RETAINED_MERGED_BYTES_MAX: Final = (
    (2 * (RETAINED_BYTES_MAX + RETAINED_OWN_BYTES_MAX + RETAINED_CONTROL_BYTES_MAX))
    * (RETAINED_GROWTH_DIVISOR + 1)
    // RETAINED_GROWTH_DIVISOR
)
"""The most bytes in the retained map after two partitions have merged. Beyond this, entries are evicted."""
RETAINED_ENTRIES_MAX: Final = 40_000
"""The most values and tombstones in the retained map. Beyond this the oldest tombstone is dropped. All devices must use
the same number, so that maps agree."""
TOMBSTONES_MIN: Final = 10_000
"""Tombstones that are kept regardless of the number of values: a thousand a day."""
PROOFS_BYTES_MAX: Final = (
    RETAINED_BYTES_MAX
    + RETAINED_RECORDS_BYTES_MAX
    + RETAINED_OWN_BYTES_MAX
    + 400 * (RETAINED_TOPICS_MAX + RETAINED_RECORDS_MAX + RETAINED_OWN_TOPICS_MAX)
)
"""Bytes of the bundles stored as proofs of retained values, with 400 bytes of overhead each. A value whose proof does
not fit is not forwarded until its origin publishes it again."""
PROOFS_CONTROL_BYTES_MAX: Final = 2 * (
    RETAINED_CONTROL_BYTES_MAX + 400 * RETAINED_CONTROL_TOPICS_MAX
)
"""Bytes of the proofs for control topics, which always need proofs; doubled for two merged partitions of a fleet."""
VALUE_REQUESTS_MAX: Final = 16
"""Devices that are asked for large values without success before backing off. An estimate, not measured."""
VALUE_REQUESTERS_MAX: Final = 64
"""Devices whose requests for large values are answered in one turn; the others ask again."""

# Links
OUTBOX_BYTES_MAX: Final = 4 * 1024 * 1024
"""Bytes queued for one neighbour. Beyond this limit bundles are dropped, and repair fetches them again."""
OUTBOX_BUNDLES_MAX: Final = 8_192
"""Bundles queued for one neighbour."""
BEHIND_BYTES: Final = 64 * 1024
"""A neighbour is behind while more than this (one frame) is queued for it at the end of a turn. Newer values then
replace older ones at QoS 0. A frame takes half a second on a link with 1 Mbit/s."""
BEHIND_MS: Final = 1_000
"""How long a burst may wait for the send window before its neighbour counts as behind. The window opens fully within
this time on a fast link with a round trip of 150 ms."""
TIMELY_LIFETIME_MS_MAX: Final = 10_000
"""The longest lifetime of a message that may overtake queued traffic. A slow sensor's track report lives this long."""
TIMELY_MESSAGE_BYTES_MAX: Final = 16 * 1024
"""The largest compressed size of a short-lived message that may overtake queued traffic. It is more than a report of
256 tracks, and less than most pictures."""
OVERDRAFT_BYTES_MAX: Final = 32 * 1024
"""Bytes by which urgent and short-lived bundles may overdraw the send window or overtake a long record: a second of
traffic in a fleet of twelve. Only regularly scheduled traffic restores the allowance, so a flood is paced too."""
CONGESTED_BYTES: Final = 2 * 1024 * 1024
"""Congestion threshold for the queue of a neighbour that still reads: half of OUTBOX_BYTES_MAX. Beyond it publishers
wait, and no credit is granted."""
CONGESTED_BUNDLES: Final = 4_096
"""The number of bundles queued for one neighbour at which its link counts as congested, and publishers wait."""
LAG_BYTES_MAX: Final = LOG_BYTES_MAX // 8
"""How far a neighbour on a slow link may lag before its queue counts as congestion. If the link breaks, the log must
hold the lag and all that is published during the outage, so the lag gets only a small part of it."""
LAG_BUNDLES_MAX: Final = LOG_BUNDLES_MAX // 8
"""By how many bundles a neighbour on a slow link may lag before its queue counts as congestion."""
CLIENTS_BLOCKED_BYTES: Final = 2560 * 1024
"""Backlog beyond which MQTT clients are refused, to reserve capacity for this device's own messages. Lies between
CONGESTED_BYTES and PUBLISH_REFUSED_BYTES."""
PUBLISH_REFUSED_BYTES: Final = 3 * 1024 * 1024
"""Backlog beyond which a reliable publish is refused, before a full queue would drop bundles and leave them to repair.
"""
CREDIT_BYTES: Final = 1024 * 1024
"""Flow-control window: bytes that a neighbour may send before it needs more credit. 100 Mbit/s at an 80 ms round trip.
"""
CREDIT_STEP_BYTES: Final = 128 * 1024
"""The smallest grant of flow-control credit that is worth sending: the size of two frames."""
STALL_MS: Final = 2_000
"""A neighbour that accepts nothing for this long gets no more bundles until it reads again. Equals LINK_TIMEOUT_MS."""
CONTROL_RECORDS_MAX: Final = 1_024
"""Control records queued for one neighbour. A neighbour that sends requests without reading gets no further answers."""
CONTROL_BYTES_MAX: Final = 2 * 1024 * 1024
"""Bytes of the control records queued for one neighbour: twice a digest of STREAMS_MAX streams."""
RECORDS_MAX: Final = 2_048
"""Records in one frame. Bounds the work of decoding it."""
BAD_FRAMES_MAX: Final = 8
"""Bad frames from a neighbour before its link is closed. One may be a bit error, eight are a fault. An estimate, not
measured."""
BAD_FRAMES_FORGET_MS: Final = 60_000
"""The time window in which bad frames are counted. An estimate, not measured."""
TOTALS_ENTRIES_MAX: Final = 512
"""Streams in one request for message counts. The answer has at most 70 bytes for each, and so fits into one frame."""
DIGEST_ENTRIES_MAX: Final = 1_024
"""Entries in one digest record, of about 40 bytes each. Further ones go into the next record."""
FORMER_PEERS_MAX: Final = 16
"""Disconnected neighbours whose digests are remembered: more than a device has links. Costs 150 bytes a stream. An
estimate, not measured.
"""
DIGESTS_RESENT_MAX: Final = 2
"""Digests that are sent again after a hash mismatch: the lost one, and the one that revealed the loss."""
ENTRY_HASHES_MAX: Final = 4_096
"""Cached hashes of digest entries, since all neighbours report the same entries. About 1.5 MB."""
REQUEST_RANGES_MAX: Final = 512
"""Ranges in one bundle request."""
RANGE_LIST_MAX: Final = 16
"""When retained maps are compared, a range with up to this many entries is listed, not divided further: 16 versions
take about 500 bytes, 16 fingerprints 128."""
RANGES_MAX: Final = 512
"""The most hash ranges, or requested topics, in one record of the reconciliation of retained maps."""
RECONCILE_RECORD_BYTES: Final = 32 * 1024
"""Records of a reconciliation are closed at about this size: half a frame."""
RECONCILE_DUE_MAX: Final = RETAINED_MERGED_TOPICS_MAX + TOMBSTONES_MIN
"""Ranges, values and requests that wait for space in a frame to one neighbour: as many as a map has entries."""
RECONCILE_WORK_MAX: Final = 256 * 1024
"""Ranges and topics that one neighbour may make this device compare within RECONCILE_WORK_MS. Two full reconciliations
of the largest maps without a common entry take 200,000."""
REQUEST_GAPS_MAX: Final = 16
"""Gaps of one stream that are requested at a time. Further ones follow when these are closed."""
REQUESTS_UNANSWERED_MAX: Final = 6
"""Requests that a neighbour may leave unanswered before its claim to have the bundles is ignored. An estimate, not
measured."""
IHAVE_ENTRIES_MAX: Final = 1_024
"""Announcements in one IHAVE record, of about 20 bytes each."""
MUTES_MAX: Final = 4_096
"""The most topics that a device may mute, so that it gets only samples of them: five for each of 800 robots. Their list
fits into a frame. Further topics arrive in full."""

GRAFT_PRUNE_ORIGINS_MAX: Final = 1_024
"""Origins in one GRAFT_PRUNE record."""
WORK_MAX: Final = 4_000_000
"""Steps of work that one neighbour may cause within WORK_MS, at 0.1 to 1 us each: twenty requests for a log of
LOG_BUNDLES_MAX, or a hundred digests of STREAMS_MAX streams. An estimate, not measured."""
WORK_REQUEST: Final = 500
"""Cost of a ping, hello or other request in a neighbour's work budget. It allows 800 a second; two pings are usual."""
WORK_RESEND: Final = 4
"""Cost in a neighbour's work budget of each bundle that is resent at its request."""
WORK_CERTIFICATE: Final = 1_000
"""Cost in a neighbour's work budget of a certificate, which takes two signature checks, 0.3 ms in all (measured).
Allows 4,000 in a window."""
WORK_TOMBSTONE_BUCKET: Final = 16
"""Cost in a neighbour's work budget of searching one bucket of compacted tombstones. It allows three times the expected
rate of requests for all buckets."""
WORK_TOMBSTONES_PER_STEP: Final = 8
"""How many received compacted tombstones cost one step of a neighbour's work budget. A full set of tombstones and the
largest retained map then fit into the budget of one time window."""
WORK_PROOF: Final = 3
"""Charged to RECONCILE_WORK_MAX for a retained value with its proof: allows the largest map in one window. Checking a
signature takes 70 us; a neighbour can cause as many checks with bundles."""
WORK_GRAFT: Final = 20
"""Cost in a neighbour's work budget of a graft or prune in a broadcast tree. A lost link may graft STREAMS_MAX origins
at once, and duplicates prune as many."""
REPLAY_MESSAGES_MAX: Final = 1_000
"""Messages of the stored log that are delivered in one turn after a boot: about 5 ms of decoding and of the agent's
work. An estimate, not measured."""
TURN_BYTES_MAX: Final = 16 * 1024 * 1024
"""Bytes published in one turn. A publisher that never yields gets an error."""

# Unicast
ROUTES_MAX: Final = 20_000
"""Devices with a known route: as many as STREAMS_MAX, at about 200 bytes each."""
UNICAST_HOPS_MAX: Final = 32
"""Hop limit, which ends routing loops. Three times the diameter of a ring of 20; graphs of degree 6 reach thousands of
devices in 6 hops."""
UNICAST_LIFETIME_MAX_MS: Final = 600_000
"""Longest unicast TTL. Messages that may take longer than ten minutes should be published on a reliable lane."""
UNICAST_FLIGHTS_MAX: Final = 256
"""Unacknowledged unicast bundles to one device: more calls than it can serve at once. An estimate, not measured."""
UNICAST_BYTES_MAX: Final = 2 * 1024 * 1024
"""Bytes in flight to one device: one large value, and as much again for calls, which is 20 MB/s at a 50 ms round trip.
"""
UNICAST_ALL_FLIGHTS_MAX: Final = 2_048
"""Bundles in flight to all devices, at about 1 KB of objects each."""
UNICAST_ALL_BYTES_MAX: Final = 8 * 1024 * 1024
"""Bytes in flight to all devices: a quarter of the log. An estimate, not measured."""
UNICAST_DESTINATIONS_MAX: Final = 4_096
"""Destinations whose sequence numbers and round trips are remembered. More than UNICAST_ALL_FLIGHTS_MAX, so at least
one is idle and can be evicted."""
UNICAST_SENDERS_MAX: Final = 4_096
"""(origin, incarnation) pairs for which a destination keeps a deduplication window, at about 400 bytes each."""
UNICAST_RELAYED_MAX: Final = 4_096
"""Relayed bundles whose return path is remembered. Beyond this limit the origin relies on its time-out."""
UNICAST_RETRIES_MAX: Final = 16
"""How often a bundle is sent again at once because a relay reports another route. An estimate, not measured."""

# Searches for a device name
NAME_QUERIES_MAX: Final = 1_024
"""Open queries for duplicate device names, at 500 bytes each. Beyond this the oldest is dropped, and times out."""
NAME_QUERY_HOPS_MAX: Final = 16
"""The hop limit of a query for a duplicate device name. In a graph of degree 4, 6 hops reach a thousand devices."""
NAME_QUERY_MS: Final = 500
"""After this time an unanswered query is forwarded again if it is repeated. Equals ANSWER_S in
`links/name_check.py`."""
OWN_NAME_SEARCH_MS: Final = 1_000
"""Shortest interval between searches for this device's own name. An estimate, not measured."""

# Time
UNICAST_RESEND_FIRST_MS: Final = 500
"""Retransmission time-out before a round trip is measured. RFC 6298 recommends 1 s; four hops over a 50 ms radio take
400 ms."""
UNICAST_RESEND_MIN_MS: Final = 100
"""Shortest retransmission time-out, since the destination may be busy for a turn. Linux TCP: 200 ms."""
UNICAST_RESEND_MAX_MS: Final = 2_000
"""Longest retransmission time-out, so that a new route is found soon. Equals LINK_TIMEOUT_MS. An estimate, not
measured."""
TICK_MS: Final = 100
"""The interval at which work that is not urgent runs in a batch, aligned to the monotonic clock."""
STEADY_MS: Final = 150
"""The longest time between steady poses, and so the longest that anything waits for one. It is the period of ten poses
a second with their jitter."""
HOUSEKEEPING_MS: Final = 1_000
"""Interval of housekeeping, which drops expired bodies from the log and ends the start-up phases that fetch history."""
PING_INTERVAL_MS: Final = 500
"""Interval between pings while they are unanswered. Answered pings are sent half as often, and none while the neighbour
sends frames. Two pings may be lost before LINK_TIMEOUT_MS."""
BACKLOG_MS: Final = 1_000
"""A link is backlogged if frames still arrive when a ping is overdue by this much. Pings and announcements
would only lengthen its queue, so they are then sent at this interval, which is half of LINK_TIMEOUT_MS."""
DOUBTFUL_TRANSIT_MS: Final = 150
"""The apparent transit time of a bundle above which its receiver sends a ping, so that the sender can correct its
estimate of the receiver's clock. Telemetry waits for up to 100 ms on purpose."""

BUNDLE_OPEN_MS: Final = 10
"""The longest time for which a bundle collects best-effort messages, since all of them count as being as old as the
first. It is ten times the length of a usual turn."""

RTT_INTERVAL_MS: Final = 5_000
"""Interval at which the round trip to an active neighbour is measured; paths seldom change faster. An estimate, not
measured."""
LINK_TIMEOUT_MS: Final = 2_000
"""A link that is silent for this long is closed and dialled again. TCP alone would wait for minutes."""
LINK_TIMEOUT_MAX_MS: Final = 5_000
"""The time-out of a link whose round trips are long or not measured yet. It covers the second of silence before a ping,
and the 2.8 s that a Pi Zero W may take to answer while its Wi-Fi saves power (raspberrypi/linux, report 7533)."""
LINK_TIMEOUT_RTTS: Final = 4
"""A link's time-out allows a ping this many times the slowest recent round trip. For round trips of up to 250 ms,
LINK_TIMEOUT_MS is already long enough."""
SLOWEST_RTT_MS: Final = 120_000
"""How long a slow round trip lengthens the time-out: 24 measurements or more. An estimate, not measured."""
DIGEST_INTERVAL_MS: Final = 1_000
"""Initial interval of anti-entropy, with one random neighbour at a time. VerneMQ: 5 s; Scuttlebutt: 1 s; zenoh: 10
s."""
DIGEST_INTERVAL_MIN_MS: Final = 250
"""Shortest digest interval, used while digests reveal losses. A Pi handles four digests a second without noticeable
load. An estimate, not measured."""
DIGEST_INTERVAL_MAX_MS: Final = 2_000
"""Longest digest interval, used while nothing is missing or queues are long. The last message before a pause may wait
this long for repair. An estimate, not measured."""
DIGEST_LINKS_MAX: Final = 3
"""Neighbours in one round of digests while there are losses. An estimate, not measured."""
REPAIR_DELAY_MS: Final = 40
"""How long to wait before requesting a gap, which may be mere reordering. iroh's second Plumtree timer: 40 ms."""
REPAIR_RETRY_MS: Final = 400
"""An unanswered request goes to another neighbour after this time, or four round trips. An estimate, not measured."""
RECONCILE_SOON_MS: Final = 200
"""Retained maps that differ are compared again after this time, when bundles in transit have arrived. An estimate, not
measured."""
RECONCILE_LATE_MS: Final = 1_000
"""After this time maps are reconciled even if a log could still supply the difference, which is always the case under
steady load."""
RECONCILE_LAGGING_MS: Final = 30_000
"""Replaces RECONCILE_LATE_MS if either device is short of CPU time. Their maps then always differ by the writes that
wait in queues, and each reconciliation sends these again. A value that only reconciliation can repair waits this long.
An estimate."""
READ_BACK_WAIT_MS: Final = 2_000
"""How long this device waits for a new neighbour's copies of its own retained values. A time-out is needed because a
neighbour does not answer for a topic that it lacks. An estimate: several round trips of a slow link."""
RECONCILE_PAUSE_MS: Final = 500
"""Shortest time between two reconciliations with a neighbour. Doubles while they achieve no lasting change."""
RECONCILE_PAUSE_MAX_MS: Final = 16_000
"""Longest time between two reconciliations. Two maps that cannot agree cost about 1 KB in this time."""
TOMBSTONES_PAUSE_MS: Final = 2_000
"""Wait after compacted tombstones arrive before requesting more, so a new board fetches from one neighbour only."""
TOMBSTONES_PAUSE_MAX_MS: Final = 3_600_000
"""Longest time between two requests for a neighbour's compacted tombstones. Compaction runs once an hour."""
DIFFERENCE_LASTING_MS: Final = 30_000
"""How long a neighbour must lack a retained value before that is reported: about six reconciliations."""
DIFFERENCES_MAX: Final = 1_024
"""Values that are tracked as lacking at one neighbour. A status names only a few of them."""
RECONCILE_WORK_MS: Final = 10_000
"""The time window in which one neighbour may cause RECONCILE_WORK_MAX steps of comparing retained values."""
WORK_MS: Final = 10_000
"""The time window in which the requests of one neighbour may cause WORK_MAX steps of work."""
VALUE_ANSWER_MS: Final = 2_000
"""Time-out for a device to start sending a requested large value. An
estimate, not measured."""
VALUE_PIECE_MS: Final = 10_000
"""Time-out between two pieces of a requested value, which may wait behind other traffic on a slow link. An estimate,
not measured."""
VALUE_DEADLINE_MS: Final = 60_000
"""How long a device tries to deliver a large value that was requested: 1 MiB at 150 kbit/s."""
VALUE_PAUSE_MS: Final = 60_000
"""Initial back-off after VALUE_REQUESTS_MAX devices were asked without success; it doubles each time. An estimate, not
measured."""
VALUE_PAUSE_MAX_MS: Final = 3_600_000
"""Maximum back-off between requests for a missing large retained value. The device that has it may be off for days."""
FLOODED_DEVICES_MAX: Final = 8
"""Up to this many devices, obstacle events are flooded over every link, and no link omits announcements. A broadcast
tree needs about 200 ms to get around a link that has fallen silent. Floods grow with devices times links, so only small
fleets flood."""
IHAVE_DELAY_MS: Final = 80
"""Announcements (IHAVE) are collected for this long. That saves frames, and often the neighbour announces the bundle
first. iroh: 5 ms. An estimate, not measured."""
IHAVE_TELEMETRY_DELAY_MS: Final = 400
"""IHAVE delay for best-effort telemetry. The next heartbeat comes soon, so a lost one seldom matters."""
IHAVE_TELEMETRY_ALONE_MS: Final = 400
"""After IHAVE_TELEMETRY_DELAY_MS, announcements of best-effort telemetry wait this long to piggyback on another frame.
A frame of their own costs both devices as much as two heartbeats."""
GRAFT_TIMEOUT_MS: Final = 80
"""If an announced bundle does not arrive within this time, or three round trips, its tree is broken. iroh's first
Plumtree timer."""
GRAFT_RETRY_MS: Final = 40
"""How long to wait, but at least a round trip, before asking the next neighbour that has announced a missing bundle to
push (GRAFT). The value is that of iroh's second Plumtree timer."""
TREE_ALIVE_MS: Final = 250
"""A broadcast tree counts as working if it has delivered a short-lived bundle within this time: more than two scans at
10 Hz. If the next bundle is lost, it is not overdue before this time has passed anyway."""
QUEUEING_FACTOR: Final = 8
"""TREE_ALIVE_MS and RECONCILE_LATE_MS rise to this multiple of a link's queueing delay. Otherwise overloaded devices
repair what is only waiting in a queue, and the duplicates add to their load (`sim/overload.py`)."""
TREE_TRIAL_MS: Final = 10_000
"""Interval at which a working tree with overdue bundles tries another path, which doubles its traffic for a moment. An
estimate, not measured."""
OPTIMISE_HOPS: Final = 3
"""A path outside the broadcast tree that is shorter by this many links is tried again. The Plumtree paper uses 7 among
10,000 nodes. An estimate, not measured."""
GAP_TIMEOUT_MS: Final = 5_000
"""A stream moves past a gap if its origin is a neighbour and has not been able to fill it for this long. An estimate,
not measured."""
GAP_TIMEOUT_AWAY_MS: Final = 15_000
"""Gap timeout if the origin is not a neighbour, since it may return after a network split. Later bundles of the stream
wait meanwhile. An estimate, not measured."""
HOLE_MS: Final = TOMBSTONE_MS
"""How long missing bundles are still awaited: as long as a device may be away without other consequences."""
SEARCH_PAUSE_MS: Final = 2_000
"""First pause between two searches for bundles that a stream has moved past. An estimate, not measured."""
SEARCH_PAUSE_MAX_MS: Final = 30_000
"""Longest pause between two searches for missing bundles. A distant device that returns is found within this time."""
TOTALS_PAUSE_MAX_MS: Final = 600_000
"""Longest pause between two requests for the message counts of streams.
An estimate, not measured."""
SEARCH_MS: Final = 10_000
"""How long a forwarded search waits for an answer, and is not forwarded again. Equals WORK_MS, so that forwarding never
exceeds the work that a neighbour allows."""
FORGET_INTERVAL_MS: Final = 10_000
"""Interval at which origins to forget are chosen. The last tenth of STREAMS_MAX lasts this long at 200 new streams a
second."""
ORIGIN_SILENT_MIN_MS: Final = 600_000
"""No origin is forgotten that was active within this time, since copies of its messages may still be on their way. It
is the longest lifetime of unicast."""
ORIGIN_STAMP_STEP_MS: Final = 60_000
"""The margin by which the stored upper bound of an origin's stamps exceeds them, and so how often it is rewritten."""
REBUILD_RETRY_MS: Final = 2_000
"""An unanswered request for history is repeated after this time."""
REBUILD_STALLED_MS: Final = 4_500
"""A device that is catching up stops waiting for history once no requested bundle has arrived for this long. That is
enough to repeat a lost request, which waits for REBUILD_RETRY_MS and then for the next digest."""
REBUILD_REQUESTS_MAX: Final = 15
"""Requests for the history of one stream. Without a limit, bundles that logs drop meanwhile would be requested for
ever. A bundle in three fragments takes nine requests through a hub that loses every third frame and reorders the
others."""
MISSED_EVENT_MS: Final = 1_000
"""The age from which a requested obstacle event counts as part of a backlog. It is twice the time that a broadcast tree
needs to route around a silent link."""
PREVIEW_REVIEW_MS: Final = 3_000
"""The time in which a new neighbour requests obstacle events by itself, before it is sent those that it still lacks. It
covers one repetition of a request for history."""
JOIN_WAIT_MS: Final = 3_000
"""A device without stored state waits this long for a neighbour with history before it treats bundles as new. An
estimate, not measured."""
REBUILD_MS: Final = 60_000
"""For this long after the first link of a boot, older bundles are accepted as history. An estimate, not measured."""
CLOCK_SET_MS: Final = 1_767_225_600_000
"""1 January 2026. A clock that shows an earlier time has not been set, even if the kernel reports it as synchronised.
"""
CLOCK_SAVED_MS: Final = 24 * 3600 * 1000
"""A machine without a real-time clock saves the time each hour, so it may boot with a time before its last stamp. If
the difference is larger than this, and the stamp came from the wall clock, that clock was ahead before the boot. An
estimate, not measured."""
CLOCK_BACK_MS: Final = 60_000
"""If the clock steps back by more than this, stamps restart from the current time. NTP and a summer of drift cause
smaller steps. An estimate, not measured."""
CLOCK_STEP_MS: Final = 500
"""Clocks that differ by less count as equal. Busy turns, slow links and NTP cause such differences. An estimate, not
measured."""
BOUND_SLACK_MS: Final = CLOCK_STEP_MS // 2
"""How far the clock skips ahead after a boot with a wrong wall clock, so that no stamp is issued twice. A crash before
the commit forgets the stamps of one turn, and a power cut those not yet synced."""
CLOCK_MAX: Final = 1 << 60
"""Stamps from other devices must be below this, which is the year 2527."""
CLOCK_ADOPTED_MAX: Final = 1 << 59
"""Clocks from the year 2248 on are not adopted: they would leave too little headroom below CLOCK_MAX."""
INCARNATION_KNOWN_MAX: Final = 1 << 31
"""The highest incarnation that a neighbour may claim to know. Half of the range remains for boots."""
INCARNATION_STEP: Final = 64
"""Least increase of the incarnation at a boot that can store it. The numbers in between are for boots that cannot, so
each stored incarnation is higher than all earlier ones. Allows 30 million boots."""
INCARNATION_JITTER: Final = 32
"""Range of the random part of an incarnation. Two starts with one name, or from one backup, should differ."""
FORK_INCARNATIONS_MAX: Final = 8
"""For how many of a stream's latest incarnations a device can still fetch bundles that the origin had sent and then
lost from its disk. An estimate, not measured."""
FORK_ENTRIES_MAX: Final = 256
"""The most forks of streams that one FORKS record announces. With the longest device names they take 25 kB."""
KEY_CHANGE_MS: Final = 30_000
"""How long devices may have different fleet keys before refusals are reported. A new key arrives within seconds."""
KEY_CHANGE_QUIET_MS: Final = 3_600_000
"""After this long without a bundle refused for its fleet key, the next refusal counts as part of a new key change."""
CLOCK_BOUND_MS: Final = 10_000
"""Minimum interval between commits that contain only the clock bound, since each costs an SD card a 4 KB block."""

assert BUNDLE_BYTES_MAX <= MESSAGE_BYTES_MAX
assert PING_INTERVAL_MS * 3 < LINK_TIMEOUT_MS
assert UNICAST_FLIGHTS_MAX < DUPLICATE_WINDOW
assert UNICAST_ALL_FLIGHTS_MAX < UNICAST_DESTINATIONS_MAX
assert REPAIR_DELAY_MS < REPAIR_RETRY_MS < GAP_TIMEOUT_MS < GAP_TIMEOUT_AWAY_MS
assert READ_BACK_WAIT_MS < GAP_TIMEOUT_MS
assert CONGESTED_BYTES < CLIENTS_BLOCKED_BYTES < PUBLISH_REFUSED_BYTES < OUTBOX_BYTES_MAX
assert LAG_BYTES_MAX + OUTBOX_BYTES_MAX < LOG_BYTES_MAX
assert GRAFT_RETRY_MS < GRAFT_TIMEOUT_MS

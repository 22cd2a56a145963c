"""Limits and timeouts of session migration, each with its reason. An "estimate" has not been measured."""

from typing import Final

from flockmq_broker.mqtt.limits import KIB, MIB

# A connecting client
CONNECT_S: Final = 5.0
"""How long a client waits for its session before it is refused and must retry. Many clients give up soon after. The
value is an estimate."""
ANSWER_S: Final = 1.0
"""Timeout for the owner's response before the replica is used: half of the 2 s that a migration may take."""
LOST_ANSWER_S: Final = 0.3
"""Replaces ANSWER_S if the link to the owner has just gone down, so that the owner is probably dead. A response routed
through other devices takes less time."""
LAST_ANSWER_S: Final = 3.0
"""Timeout for the last device that has the session, after which the client starts a new session. A neighbour gets
CALL_S instead."""
START_S: Final = 3.0
"""How long after its start a device waits for the directory before it serves a session. The value is an estimate."""
START_S_MAX: Final = 15.0
"""Replaces START_S while the device lags behind its neighbours. An overloaded device took 6.5 s (measured)."""
SUBACK_S: Final = 1.0
"""How long a SUBACK waits for the replica to get the new filters, which takes five round trips plus the transfer of the
backlog. The value is an estimate."""

# Fetching a session
CALL_S: Final = 10.0
"""Timeout for one request and its response. A page takes 2 s at 1 Mbit/s."""
REPEATS_S: Final = 3.0
"""How long the destination waits for messages that the source has already passed. The value is an estimate."""
CATCH_UP_S: Final = 20.0
"""How long the source waits for messages that the destination has already passed. The mesh gives up on a gap after 15
s."""
TRANSFER_IDLE_S: Final = 30.0
"""How long the source waits for the next request of a transfer: longer than any timeout of the destination."""
POLL_S: Final = 0.01
"""Polling interval while waiting for a condition."""
PAGE_MESSAGES: Final = 2_000
PAGE_BYTES: Final = 256 * KIB
"""Size limits of one page: an estimated 10 ms of work, and an eighth of what may be in transit to one device."""
STAGED_BYTES_MAX: Final = 64 * MIB
"""Memory for live messages that are staged while one session's backlog is fetched: 300,000 small messages."""
SEEN_MAX: Final = 200_000
"""Message hashes that the source records between open and cut, 8 bytes each. Further messages are delivered twice."""
FETCHES_MAX: Final = 8
"""Concurrent replica fetches of one device, so that a migrating client does not wait behind a thousand of them. The
value is an estimate."""
RECONCILED_S: Final = 60.0
"""How long a reconciled retained value may take to reach the other devices. The value is an estimate."""
RECONCILED_MAX: Final = 1_000
"""Reconciled values that a device, or one replica, remembers. Each fetch matches all of them against its filters, which
takes an estimated 3 ms."""
REQUESTS_MAX: Final = 1_024
"""Limit on the requests that a device serves at once, and on its open transfers: twice its number of clients."""

# Replicas
TICK_S: Final = 0.25
"""Interval of checkpoints and progress reports. After a kill, the messages of up to three ticks are repeated."""
CHECKPOINT_DIVISOR: Final = 32
"""Checkpoints are at least 1/32 of the backlog apart, so a million messages need 400. The messages between two
checkpoints may be delivered twice."""
RECENT_S: Final = 2.0
RECENT_MESSAGES_MAX: Final = 10_000
RECENT_BYTES_MAX: Final = 4 * MIB
"""Limits of a replica's memory buffer, beyond which it uses the disk. A client that keeps up needs under a second."""
SESSION_REPLICAS_MAX: Final = 2_048
"""Replicas on one device: all sessions of two other devices. Further sessions migrate only while their owner runs."""
REPLICA_HOLDER_AWAY_S: Final = 10.0
"""How long the replica holder may be unreachable before another neighbour takes over: the duration of a restart. The
value is an estimate."""
RETRY_S: Final = 1.0
"""Delay before a report, a directory notice or a replica fetch is retried."""
ASK_AGAIN_S: Final = 60.0
"""Delay before a neighbour that did not respond is asked again, unless its link is re-established sooner."""
EXACT_MESSAGES_MAX: Final = 1_000
"""When a client disconnects, its replica is made exact if at most this many messages wait. They fit on one page."""
DRAIN_S: Final = 1.0
"""How long a device that shuts down waits for its clients' acknowledgements. The value is an estimate."""
HAND_OVER_S: Final = 3.0
"""How long a device that shuts down waits for exact replicas, after DRAIN_S. Docker kills it after 10 s."""
FILTER_CHANGES_MAX: Final = 256
"""How many of its newest subscriptions, and of its ended ones, a session remembers for a merge. A merge may undo the
UNSUBSCRIBE of any other filter. The value is an estimate."""
RELEASED_MAX: Final = 4_096
"""Maximum packet ids to release after a kill: a full window, plus what a fast client gets between two reports."""

# Merging two sessions
MEET_S: Final = 1.5
"""How long two devices may take from their first repaired message to the merge of a session: LINKED_S and RETRY_S for
the directory, and a round trip."""
PAUSE_S_MAX: Final = 10.0
"""How long a client's messages are held back while a merge waits for the other session. After that the client may get
repeats instead. The value is an estimate."""
PROOFS_MIN: Final = 2
"""Packets that each of two connections must send in turn to count as two clients. One may be a delayed packet of an
abandoned connection."""
UNCLAIMED_S: Final = 30.0
"""How long after its start a device keeps unclaimed sessions from merges, so that its own programs can claim theirs."""
MERGE_PROBES: Final = 3
"""Unanswered probes after which a merge waits until the other session is announced again."""
MERGED_REVISIONS_MAX: Final = 8
"""How many merges a session remembers, so that it recognises a repeated one. A client has fewer sessions and replicas
than that at any time."""
REPAIR_S: Final = 60.0
"""How long an owner tries to get the messages of a gap from a session's replica. The value is an estimate."""
SCANNED_MAX: Final = 20_000
"""Messages of a replica that are searched for the last acknowledged one: more than a client takes in a tick."""
NAMED_MAX: Final = 5
"""Sessions that the statistics name for each kind of conflict. More do not fit into a line."""

# The directory
LINKED_S: Final = 0.3
"""Delay from a new link to the request for all lists. A joining device treats earlier messages as history."""
ROWS_MAX: Final = 100_000
"""Maximum rows of all other devices, an estimated 300 bytes each. Beyond it, the rows of the least recently updated
device are evicted."""
NOTICE_ROWS_MAX: Final = 1_000
"""Rows in one notice: 100 KB."""
ENDED_MAX: Final = 512
"""Tombstones of ended sessions that a device keeps for devices that return with them. The value is an estimate."""

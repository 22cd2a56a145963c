"""Limits of sessions that move, each with its reason. "Guess" means that the number has not been measured."""

from typing import Final

from flockmq_broker.mqtt.limits import KIB, MIB

# A client that connects
CONNECT_S: Final = 5.0
"""How long it waits for its session; then it is told to try again. Many clients give up soon after. Guess."""
ANSWER_S: Final = 1.0
"""How long the holder may take to answer before the copy is used: half of the 2 s that a move may take."""
LOST_ANSWER_S: Final = 0.3
"""The same if the link to the holder has just ended, so it is probably dead. A way through others is quicker."""
LAST_ANSWER_S: Final = 3.0
"""The same for the last device that has the session. Then the client begins a new one. A neighbour has CALL_S."""
PROBE_S: Final = 1.25
"""How long a connection has to show that it lives. The kernel probes it after a second of silence."""
START_S: Final = 3.0
"""How long a device that has started waits for the lists of the others before it serves a session. Guess."""
SUBACK_S: Final = 1.0
"""How long a SUBACK waits for the copy to have its filters. That takes five round trips and the backlog. Guess."""

# Fetching a session
CALL_S: Final = 10.0
"""For one request and its answer: a page takes 2 s at 1 Mbit/s."""
REPEATS_S: Final = 3.0
"""How long to wait for messages that the source has passed. Those that come later are repeated. Guess."""
CATCH_UP_S: Final = 20.0
"""How long the source waits for messages that the new device has passed. The mesh gives a gap up after 15 s."""
LOAN_S: Final = 30.0
"""How long the source waits for the next request: longer than the other device waits for anything."""
LOOK_S: Final = 0.01
"""Between two looks at something that is waited for."""
PAGE_MESSAGES: Final = 2_000
PAGE_BYTES: Final = 256 * KIB
"""What one answer has: 10 ms of work (guess), and an eighth of what may be on its way to one device."""
STAGED_BYTES_MAX: Final = 64 * MIB
"""Live messages that wait in memory while the backlog of one session is fetched: 300,000 small ones."""
SEEN_MAX: Final = 200_000
"""Messages that the source remembers while a fetch begins, 8 bytes each. Later ones are repeated."""
FETCHES_MAX: Final = 8
"""Copies that a device fetches at once, so that clients which move do not wait behind a thousand. Guess."""
COMPARED_S: Final = 60.0
"""How long a value that came by comparing maps may take to reach the other devices. Guess."""
COMPARED_MAX: Final = 1_000
"""Such values that a device remembers, and a copy. Each fetch matches them all, which takes 3 ms (guess)."""
REQUESTS_MAX: Final = 1_024
"""Requests that a device serves at once, and sessions that it lends: twice as many as it has clients."""

# Copies
TICK_S: Final = 0.25
"""Between two marks, and two reports. After a kill, the messages of up to three ticks are repeated."""
MARKS_PARTS: Final = 32
"""Marks are at least a 32nd of the backlog apart, so a million messages need 400. So much may be repeated."""
RECENT_S: Final = 2.0
RECENT_MESSAGES_MAX: Final = 10_000
RECENT_BYTES_MAX: Final = 4 * MIB
"""What a copy holds in memory before it uses the disk. A client that keeps up needs less than a second."""
COPIES_MAX: Final = 2_048
"""Copies on one device: all sessions of two others. Further sessions move only while their device runs."""
KEEPER_AWAY_S: Final = 10.0
"""How long the keeper may be away before another neighbour gets the copies: as long as a restart. Guess."""
RETRY_S: Final = 1.0
"""Between attempts to report, to announce, or to fetch a copy."""
ASK_AGAIN_S: Final = 60.0
"""A neighbour that does not answer probably runs an earlier release. It is asked again with a new link, or then."""
EXACT_MESSAGES_MAX: Final = 1_000
"""When a client leaves, its copy is made exact if no more messages wait: one page."""
DRAIN_S: Final = 1.0
"""How long a device that stops waits for its clients' acknowledgements. Guess."""
HAND_OVER_S: Final = 3.0
"""How long it then waits for exact copies. Docker kills it after 10 s."""
ENDED_FILTERS_MAX: Final = 256
"""Filters that a session remembers as ended, so that the other side of a split does not bring them back. Guess."""
RELEASED_MAX: Final = 4_096
"""Packet ids that are released after a kill: a full window, and what a fast client gets between two reports."""

# The directory
LINKED_S: Final = 0.3
"""From a new link to the question for all lists. A device that joins takes earlier messages for history."""
ROWS_MAX: Final = 100_000
"""Rows of all other devices, 300 bytes each (guess). Beyond it, those of the longest silent device are forgotten."""
NOTICE_ROWS_MAX: Final = 1_000
"""Rows in one notice: 100 KB."""
ENDED_MAX: Final = 512
"""Ended sessions that a device remembers, for devices that return with them. Guess."""

"""Limits for storing and transferring models, with the reason for each number."""

from typing import Final

MODEL_BYTES_MAX: Final = 64 * 1024 * 1024
"""Maximum size of a model file, which bounds what is read into memory. Several times the largest model that an Edge TPU
device runs."""
LOCAL_MODEL_BYTES_MAX: Final = 256 * 1024 * 1024
"""Maximum size of a model file that only its own device uses, such as a camera's. DETR has 160 MB."""
CHUNK_BYTES_MIN: Final = 60 * 1024
"""Minimum chunk size. With its headers, a chunk fits a link frame of 64 KiB, so urgent traffic waits for one chunk at
most: 0.5 ms at 1 Gbit/s, 50 ms on a 10 Mbit/s radio. The cost of a chunk is in its messages, not its bytes: with 32
KiB, and bitmap announcements twice as often, a version took 0.32 s of CPU time on each of ten devices instead of 0.2 s
(measured)."""
CHUNK_BYTES_STEP: Final = 4 * 1024
"""Chunks of larger models grow in steps of this: one page of memory and of most disks."""
CHUNKS_MAX: Final = 384
"""Maximum number of chunks in one file. Their digests take 16 KiB in a manifest; those of three variants take 48 of its
224 KiB. With 384 chunks, 64 MiB make chunks of 172 KiB, which still fit one message of the mesh."""
CHUNK_BYTES_MAX: Final = 192 * 1024
"""Maximum chunk size: below the mesh's limit of 256 KiB per message, and enough for MODEL_BYTES_MAX in CHUNKS_MAX
chunks."""

# The store
STORE_BYTES_MAX: Final = 256 * 1024 * 1024
"""Capacity of the store: four of the largest models, or sixty vision models with their deltas. Small for a 16 GB card.
The value is an estimate, not measured."""

# Pulling
ASK_CHUNKS_MAX: Final = 8
"""Maximum number of chunks in one query, and in transit from one neighbour: 480 KiB, which covers a round trip of 0.1 s
at 5 MB/s. Half of the mesh's limit for one device."""
IN_TRANSIT_MAX: Final = 16
"""Maximum number of chunks in transit from all neighbours: 1 MiB, which may have to be resent if the device is killed.
"""
DISTANT_MAX: Final = 32
"""Maximum number of distant (non-neighbour) devices queried at once. In larger fleets, new ones replace the oldest. The
value is an estimate, not measured."""
SOURCES_MAX: Final = 64 + DISTANT_MAX
"""Maximum number of devices to query: a device has no more than 64 links."""
PULLS_MAX: Final = 4
"""Maximum number of files fetched at once: a model's variants, or two models with their deltas."""
PACE_BYTES_PER_S: Final = 1_200_000
"""The rate that a fetch is allowed however slowly its chunks arrive: 4 MB in 3.4 s, during which ten devices on two
cores use 0.45 of a core for the transfer. Without a limit, urgent messages were delayed by 0.1 s there (measured)."""
PACE_MIN_NS: Final = 4_000_000
"""Shortest interval between two chunks: 15 MB/s, which an SD card can write."""
PACE_S_MAX: Final = 20
"""Files that would take longer than this at PACE_BYTES_PER_S are allowed more: the largest model 3.4 MB/s. The
value is an estimate, not measured."""
SMALL_CHUNKS: Final = 8
"""A fetch that lacks no more chunks than this, such as most deltas, is limited only by its sources' windows. It ends
before a rate could adapt. The value is an estimate, not measured."""
BURST_CHUNKS: Final = 2
"""Number of chunks requested at once when the rate limit applies: half as many queries, at the cost of a 0.1 s wait.
Chunks in transit to a device that is killed may arrive twice: with bursts of four, two did (measured)."""
SERVE_CHUNKS: Final = 2
"""Number of chunks sent to a neighbour in one turn: one bundle, after which other work may run."""
PACE_CHUNKS_MAX: Final = 4
"""Size of the token bucket, in chunks: two bursts, so that a slightly late device does not fall behind."""
LATE_NS: Final = 10_000_000
"""A device that requests the next chunks this late is considered to have no spare CPU time. The value is an estimate; 5
ms gave the same result."""
REST_FACTOR: Final = 20
"""Back-off of a fetch whose chunk request was late for lack of CPU time, as a multiple of that delay.

Measured with ten devices that saturate two cores: the p99 latency of obstacles was 0.15 to 0.23 s instead of 0.29 to
0.49 s, and a 4 MB version took 14 s instead of 11 s.
"""
REST_MAX_NS: Final = 1_000_000_000
"""Maximum back-off of a fetch on a busy CPU: two chunks a second, or 4 MB in half a minute. An estimate."""
QUEUE_NS: Final = 200_000_000
"""A chunk that takes this much longer than the path's shortest round trip has waited in a queue: the window stops
growing, and shrinks beyond twice this value. Chunks have the lowest priority on every link, but a radio driver's own
queue has no priorities. LEDBAT (RFC 6817) aims at 100 ms."""
SERVICE_MIN_NS: Final = 8_000_000
"""Lower bound for a neighbour's service time, because being faster than the rate limit is no advantage. An untried
neighbour starts at this value, or it would never be tried."""
SEED_FACTOR: Final = 8
"""Cost factor for a seed, a neighbour with the complete file. A seed is asked for a chunk that another neighbour has
only if the other would take this many times as long. This keeps the seed free for the chunks that only it has. The
value is an estimate, not measured."""
SEED_WINDOW: Final = 3
"""Maximum number of chunks in transit from a seed while other devices fetch too, because the seed uploads a chunk once
for each device that requests it at the same time. With nine devices fetching from one
(tests/agent/models/test_fleet.py), the seed sent 1.7 copies instead of 2.2 with the full window, and the
fetch ended sooner (measured)."""
PATIENCE_FIRST_NS: Final = 5_000_000_000
"""Initial chunk timeout, after which the chunk is requested from another source. 60 KiB at 100 kbit/s take 4.9 s."""
PATIENCE_MIN_NS: Final = 1_000_000_000
"""Minimum chunk timeout once the neighbour's speed is known. The mesh retransmits lost data within 0.1 to 0.5 s."""
PATIENCE_MAX_NS: Final = 15_000_000_000
"""Maximum chunk timeout, for a slow neighbour: a chunk of 172 KiB at 100 kbit/s."""
PATIENCE_FACTOR: Final = 4
"""The chunk timeout, as a multiple of the neighbour's smoothed latency. The value is an estimate, not measured."""
STRIKES_MAX: Final = 3
"""Number of consecutive timeouts after which a neighbour is avoided for a while. One may be a lost link, three are a
fault. The value is an estimate, not measured."""
AVOID_NS: Final = 10_000_000_000
"""How long a neighbour is avoided the first time. The time doubles with each repeat."""
AVOID_MAX_NS: Final = 600_000_000_000
"""Maximum time for which a neighbour is avoided. It applies at once to a neighbour that sent corrupt data."""
DECLINED_MAX: Final = 8
"""Number of consecutive replies that decline chunks that the neighbour claims to have, after which it is avoided. The
value is an estimate, not measured."""
PAUSE_NS: Final = 50_000_000
"""Initial back-off after a reply that declines all requested chunks. Doubles up to PAUSE_MAX_NS."""
PAUSE_MAX_NS: Final = 1_000_000_000
REASK_FIRST_NS: Final = 50_000_000
"""Initial delay before querying again a neighbour that does not know the file; doubles each time. The neighbour may
still be importing the published file, which takes 50 ms for 4 MB. With a fixed REASK_NS, ten devices started 2 s after
the publish (measured)."""
REASK_NS: Final = 2_000_000_000
"""Interval for polling a neighbour's bitmap: it may have started fetching, or its announcement may have been lost."""
FAR_NS: Final = 2_000_000_000
"""If no neighbour has had a missing chunk for this long, distant devices that are known to have the file are queried. A
neighbour that only relays never has the file. Chunks from distant devices cross every link in between. Equal to
REASK_NS."""
FAR_MAX: Final = 2
"""Number of distant devices added as sources at a time. More follow after each FAR_NS. The value is an estimate, not
measured."""
NOTE_CHUNKS: Final = 4
"""Announcements of new chunks are batched for the time in which the rate limit allows this many chunks: two bursts.
With half the time, ten devices sent twice as many announcements (tests/agent/models/test_fleet.py)."""
MASKED_NS: Final = 20_000_000
"""Interval for checking whether to request a chunk from a slower neighbour or to wait for a faster one."""
ASK_DEADLINE_MS: Final = 5_000
"""Deadline of a query and its reply. The value is an estimate, not measured."""
CHUNK_DEADLINE_MS: Final = 10_000
"""Deadline of a chunk in transit. Longer than most time-outs, so slow chunks still arrive."""
CHUNKS_SYNC: Final = 128
"""Number of chunks written between syncs to disk: 7.5 MiB, which may have to be fetched again after a power cut. The
value is an estimate, not measured."""
STALE_S: Final = 10.0
"""If no chunk of a delta arrives for this long, the full file is fetched instead. The value is an estimate, not
measured."""
COMPILED_STALE_S: Final = 2 * STALE_S
"""If no chunk of an Edge TPU file arrives for this long, the version runs without that file for now. The time allows
for trying a delta first."""
OFFER_IDLE_S: Final = 30.0
"""An operator's upload ends after this long without a new chunk. The value is an estimate, not measured."""
UPLOADS_MAX: Final = 256
"""Number of files whose uploaded bytes are counted."""
CONNECTION_MESSAGES_MAX: Final = 20_000
"""Queue length of an in-process connection that publishes versions: two messages from each of 10,000 devices."""

# Deltas
DELTA_FRACTION_MAX: Final = 0.5
"""A delta larger than this fraction of the full file is not worth using, since every device needs the base. The value
is an estimate, not measured."""
DELTAS_MAX: Final = 8
"""Maximum number of deltas in a manifest: against eight earlier versions of one file, or two or three for each kind.
The value is an estimate, not measured."""
DELTA_SORTED_BYTES_MAX: Final = 4 * 1024 * 1024
"""Maximum size of a layer whose weights a delta sorts. Applying such a delta needs 32 MiB for the permutation."""
DELTA_STEP_BYTES: Final = 64 * 1024
"""Deltas are decompressed in steps of this size, so that a malicious delta cannot exhaust memory."""

"""Limits for storing models and sending them, with the reason for each number.

"Guess" means that the number was not measured.
"""

from typing import Final

MODEL_BYTES_MAX: Final = 64 * 1024 * 1024
"""Several times the largest model that an Edge TPU device runs. Limits what is read into memory."""
LOCAL_MODEL_BYTES_MAX: Final = 256 * 1024 * 1024
"""The same for a file that only its own device uses, such as a camera's. DETR has 160 MB."""
CHUNK_BYTES_MIN: Final = 60 * 1024
"""With its headers, a chunk fits a link frame of 64 KiB, so urgent traffic waits for one chunk at most: 0.5 ms at 1
Gbit/s, 50 ms on a 10 Mbit/s radio. The cost of a chunk is in its messages, not its bytes: with 32 KiB, and notes twice
as often, a version took 0.32 s of processor time on each of ten devices instead of 0.2 s (measured)."""
CHUNK_BYTES_STEP: Final = 4 * 1024
"""Chunks of larger models grow in steps of this: one page of memory and of most disks."""
CHUNKS_MAX: Final = 384
"""Maximum number of chunks in one file. Their digests take 16 KiB in a manifest; those of three variants take 48 of its
224 KiB. With 384 chunks, 64 MiB make chunks of 172 KiB, which still fit one message of the mesh."""
CHUNK_BYTES_MAX: Final = 192 * 1024
"""Below the mesh's 256 KiB a message, and enough for MODEL_BYTES_MAX in CHUNKS_MAX chunks."""

# The store
STORE_BYTES_MAX: Final = 256 * 1024 * 1024
"""Four of the largest models, or sixty vision models with their deltas. Small for a 16 GB card. Guess."""
SLICE_BYTES: Final = 1024 * 1024
"""Whole files are read and digested in pieces of this size, 1 ms each."""

# Pulling
ASK_CHUNKS_MAX: Final = 8
"""Chunks in one query, and in transit from one neighbour: 480 KiB, 0.1 s of round trip at 5 MB/s. Half of the mesh's
limit for one device."""
IN_TRANSIT_MAX: Final = 16
"""Chunks in transit from all neighbours: 1 MiB, which may have to be sent again after a kill."""
DISTANT_MAX: Final = 32
"""Distant devices that are asked at once. In larger fleets, the next ones replace those asked first. Guess."""
SOURCES_MAX: Final = 64 + DISTANT_MAX
"""Maximum number of devices to query: a device has no more than 64 links."""
PULLS_MAX: Final = 4
"""Files fetched at once: a model's variants, or two models with their deltas."""
PACE_BYTES_PER_S: Final = 1_200_000
"""Fetch rate for one file: 4 MB in 3.4 s. Meanwhile ten devices on two cores use 0.45 of a core for it. Without a
limit, urgent messages were delayed by 0.1 s there (measured)."""
PACE_S_MAX: Final = 20
"""Files that would take longer than this are fetched faster: the largest model at 3.4 MB/s. Guess."""
BURST_CHUNKS: Final = 2
"""Chunks requested at once when the rate limit applies: half the queries, at the cost of a 0.1 s wait. Chunks in
transit to a device that is killed may arrive twice: with four, two did (measured)."""
SERVE_CHUNKS: Final = 2
"""Chunks sent to a neighbour in one turn: one bundle, then others have their turn."""
PACE_CHUNKS_MAX: Final = 4
"""Chunks that may be requested at once after a pause: two bursts, so that a slightly late device does not fall
behind."""
LATE_NS: Final = 10_000_000
"""A device that is this late to request the next chunks has no processor time to spare. Guess; 5 ms gave the same."""
REST_FACTOR: Final = 20
"""After being late, a fetch pauses for this many times the delay. Measured with ten devices that fill two cores: the
p99 latency of obstacles was 0.15 to 0.23 s instead of 0.29 to 0.49 s, and a 4 MB version took 14 s instead of 11 s."""
REST_MAX_NS: Final = 1_000_000_000
"""Longest such pause: two chunks a second, 4 MB in half a minute. Guess."""
QUEUE_NS: Final = 200_000_000
"""A chunk that takes longer than this indicates a queue on its way: the window stops growing, and shrinks beyond twice
this. Chunks have the lowest priority on every link, but a radio driver's own queue has no priorities. LEDBAT (RFC 6817)
aims at 100 ms."""
SERVICE_MIN_NS: Final = 8_000_000
"""Shorter service times count as this: a neighbour faster than the rate limit is no better a choice. An untried
neighbour also counts as fast, or it would never be tried."""
SEED_FACTOR: Final = 8
"""A complete neighbour is asked for a chunk that another one has only if the other would take this many times as long.
This keeps it free for the chunks that only it has. Guess."""
SEED_WINDOW: Final = 3
"""Chunks in transit from a complete neighbour while others fetch too: it uploads a chunk once for each device that asks
for it at the same time. With nine devices fetching from one (tests/agent/inference/models/test_fleet.py), it sent 1.7
copies instead of 2.2 with the full window, and the fetch ended sooner (measured)."""
PATIENCE_FIRST_NS: Final = 5_000_000_000
"""A requested chunk that has not arrived after this is requested elsewhere. 60 KiB at 100 kbit/s take 4.9 s."""
PATIENCE_MIN_NS: Final = 1_000_000_000
"""Shortest such time once the neighbour's speed is known. The mesh retransmits lost data within 0.1 to 0.5 s."""
PATIENCE_MAX_NS: Final = 15_000_000_000
"""Longest such time, for a slow neighbour: a chunk of 172 KiB at 100 kbit/s."""
PATIENCE_FACTOR: Final = 4
"""A chunk may take this many times the usual time. Guess."""
STRIKES_MAX: Final = 3
"""Time-outs in a row before a neighbour is avoided for a while. One may be a lost link, three are a fault. Guess."""
AVOID_NS: Final = 10_000_000_000
"""How long a neighbour is avoided the first time. This doubles each time."""
AVOID_MAX_NS: Final = 600_000_000_000
"""Upper limit of the doubling, and how long a neighbour is avoided after it sent wrong bytes."""
DECLINED_MAX: Final = 8
"""Replies in a row without any chunk that the neighbour claims to have, before it is avoided. Guess."""
PAUSE_NS: Final = 50_000_000
"""Delay before asking again after such a reply. Doubles up to a second."""
PAUSE_MAX_NS: Final = 1_000_000_000
REASK_FIRST_NS: Final = 50_000_000
"""First delay before asking again a neighbour that does not know the file; doubles each time. It may still be importing
the published file, which takes 50 ms for 4 MB. With a fixed REASK_NS, ten devices started 2 s after the publish
(measured)."""
REASK_NS: Final = 2_000_000_000
"""Interval for asking a neighbour which chunks it has: it may have started fetching, or its note was lost."""
FAR_NS: Final = 2_000_000_000
"""If no neighbour has had a new chunk for this long, devices farther away are asked, if any are known to have the file.
A neighbour that only relays never has it. Their chunks cross every link in between. As REASK_NS."""
FAR_MAX: Final = 2
"""Distant devices added at a time. More follow after the same delay. Guess."""
NOTE_NS: Final = 200_000_000
"""Delay before a note about new chunks, to combine several: about the time between two bursts. A chain of five loses
0.3 s by it. With half of it, ten devices sent twice as many notes (tests/agent/inference/models/test_fleet.py)."""
MASKED_NS: Final = 20_000_000
"""Interval for checking whether to request a chunk from a slower neighbour or to wait for a faster one."""
ASK_DEADLINE_MS: Final = 5_000
"""Deadline of a query and its reply. Guess."""
CHUNK_DEADLINE_MS: Final = 10_000
"""Deadline of a chunk in transit. Longer than most time-outs, so slow chunks still arrive."""
CHUNKS_SYNC: Final = 128
"""Chunks written before they are synced to disk: 7.5 MiB, which may have to be fetched again after a power cut.
Guess."""
STALE_S: Final = 10.0
"""If no chunk of a delta arrives for this long, the full file is fetched instead. Guess."""
COMPILED_STALE_S: Final = 2 * STALE_S
"""If no chunk of a file for the Edge TPU arrives for this long, the version runs without it for now. A delta is tried
first."""
OFFER_IDLE_S: Final = 30.0
"""An upload by an operator ends after this long without a new chunk. Guess."""
UPLOADS_MAX: Final = 256
"""Number of files whose uploaded bytes are counted."""
CONNECTION_MESSAGES_MAX: Final = 20_000
"""Messages that wait for code that publishes versions inside a device: two from each of 10,000 devices."""

# Deltas
DELTA_SHARE_MAX: Final = 0.5
"""A delta larger than this share of the full file is not worth using, since every device needs the base. Guess."""
DELTAS_MAX: Final = 8
"""Deltas in a manifest: against eight earlier versions of one file, or two or three of each kind. Guess."""
DELTA_SORTED_BYTES_MAX: Final = 4 * 1024 * 1024
"""Maximum size of a layer whose weights a delta sorts. Applying it needs 32 MiB for the order."""
DELTA_STEP_BYTES: Final = 64 * 1024
"""Deltas are decompressed in steps of this size, so that a malicious one costs no memory."""

"""Limits on the agent's messages and memory, with the reason for each number.

Each name ends with its unit. A number marked as an estimate has not been measured.
"""

from typing import Final

# Payloads
PAYLOAD_BYTES_MAX: Final = 64 * 1024
"""Maximum payload size: large enough for a whole task set, small enough for one link frame. Larger content travels in
chunks."""
AT_MS_MAX: Final = 2**47 - 1
"""Latest timestamp (year 6429). Shifted by the 16 bits of the logical clock, it still fits a signed 64-bit integer."""
COUNT_MAX: Final = 2**53 - 1
"""The largest integer that every JSON parser keeps exactly."""
REPLICAS_MAX: Final = 1_024
"""Maximum replicas in one task set. A writer has one replica per start, and the earliest are dropped at this limit, so
a device that has been offline since then may resurrect a removed task. Also the maximum incarnations in one counter, of
which this release writes two."""
TASKS_MAX: Final = 512
"""Maximum tasks in one set; at 100 bytes each they fit the payload. A typical site has tens."""
DOTS_MAX: Final = 64
"""Maximum concurrent additions of one task, each from a different device."""
READING_LEVELS_MAX: Final = 32
"""Maximum nesting depth of a sensor's reading. The JSON writer of the world report fails beyond 250."""
READING_ID_BYTES_MAX: Final = 256
"""Maximum length of the `id` that a result repeats, as JSON: a path or a URL. An estimate."""
SERVED_MAX: Final = 16
"""Maximum models and stages that one device runs for other devices. Each needs a worker process of 13 MB."""
POWER_W_MAX: Final = 100_000
"""Maximum power of a device, in watts. A reading above it is a fault of the sensor."""
MODELS_READ_MAX: Final = 16
"""Maximum models whose check a device announces; `model publish` does not wait for its verdict on others."""
RULES_MAX: Final = 64
"""Maximum rules on one device; each rule is evaluated for every new value that it watches. An estimate."""
RELEASE_CHARACTERS_MAX: Final = 32
RUNTIME_CHARACTERS_MAX: Final = 64
SENSOR_STATE_CHARACTERS_MAX: Final = 32
"""Maximum lengths of the names that a device publishes about itself; longer names are truncated. The Edge TPU runtime's
name may be a path."""
SENSORS_MAX: Final = 16
"""Maximum sensors on one device: about as many cameras as one machine can decode. An estimate."""
CLASS_CHARACTERS_MAX: Final = 128
"""Maximum length of the name of a classifier's class. The longest one of ImageNet has 121 characters."""
LABEL_CHARACTERS_MAX: Final = 32
"""Maximum length of a taught label; equal to the limit for an obstacle's kind."""
NOISE_MAX: Final = 1e6
"""Maximum scale of the noise that is added to integers. Noise is drawn from 2^53 uniform values, so a larger scale
would leave gaps in the distribution, and a scale beyond 1e18 would give no noise at all."""
REASON_CHARACTERS_MAX: Final = 200
"""Maximum length of an error reason: two lines on a terminal."""
BOOT_BITS: Final = 20
"""Low bits of an obstacle's version: a million events per id and incarnation. With 32 bits of incarnation above them,
versions stay exact in JSON."""

# Operations of agents
OPERATION_BYTES_MAX: Final = 4_096
"""Maximum payload of an operation, and so of a record: a polygon with a hundred corners. An estimate."""
RECORD_TTL_S_MAX: Final = 365 * 86_400
"""Maximum lifetime of a record, so that a timestamp sent by mistake is refused."""
ELEMENT_CHARACTERS_MAX: Final = 64
"""Maximum length of an element of a set. All devices must agree on it."""
AMOUNT_MAX: Final = 1_000_000_000
"""Maximum amount of one addition to a counter, so that a timestamp sent by mistake is refused."""
COUNTERS_WRITTEN_MAX: Final = 200
"""Maximum counters to which the agents of one device add, without those at 0. Every world has room for their largest
contributions."""
CONTRIBUTIONS_MAX: Final = 1_000
"""Maximum contributions of one device, with those of counters at 0 that it cannot delete. They take half of its
quota."""
OPERATION_IDS_MAX: Final = 1_024
"""Ids of additions that a device remembers. A client repeats at most its window, which is 20 messages in paho."""
OBSTACLE_TTL_S: Final = 60.0
"""Default lifetime of an obstacle that an agent reports."""
REPORTED_OBSTACLES_MAX: Final = 512
"""Maximum obstacles of one device's agents. Every world has room for 560 of each device, if they are small."""
AGENTS_MAX: Final = 32
"""Maximum agents that send heartbeats to one device. Each takes up to 40 bytes in every `resources` message."""
AGENT_TIMEOUT_S: Final = 5.0
"""Default silence after which an agent is lost. It suits a heartbeat every second or two."""
DEFERRED_REPORT_MS: Final = 2_500
"""How long a repeated report of an obstacle at QoS 0 may wait. It is half of the time for which a report shows that
its agent is alive."""
AGENT_TIMEOUT_S_MAX: Final = 86_400
OPERATION_S: Final = 10.0
"""How long a Python program's operation waits for a full mesh, as an MQTT client's message does."""

# The world
RETAINED_REGISTERS_MAX: Final = 90_000
"""Maximum retained topics, including deleted ones. The mesh's retained map has the same limit."""
BEST_EFFORT_REGISTERS_MAX: Final = 30_000
"""Maximum best-effort topics, which are readings, inferences, resources and links. Enough for 100 devices
with the most readings, or 1,000 with thirty topics each. A topic takes about 1.5 KB."""
READINGS_PER_DEVICE_MAX: Final = 256
"""Enough for 16 sensors with 16 readings each. Stops a device that keeps inventing names from evicting the readings of
other devices."""
OBSTACLES_MAX: Final = 8_192
"""Maximum unexpired obstacles, including removed ones: 100 devices with 80 each, about 6 MB."""
TRACK_REPORTS_MAX: Final = 1_024
"""Maximum unexpired track reports, one for each observer: 64 devices with sixteen each."""

# Liveness
PEERS_MAX: Final = 1_024
"""Maximum devices that the failure detector tracks. At 8 KB of heartbeat intervals each, they take 8 MB."""
LAG_TOLERATED_NS: Final = 250_000_000
"""Event loop lag above which heartbeats count as processed late: a quarter of a heartbeat interval. An estimate."""
HEALTH_MAX: Final = 7
"""Maximum local health score, which makes every time-out at most eight times as long. Corresponds to memberlist's
awareness multiplier."""

# The device's own model
DEADLINE_MS: Final = 1_000
"""Maximum age of a reading when its inference starts. An inference message has the same lifetime in the mesh
(topics.md), so a later result would reach no other device."""
SENSOR_AGE_MAX_MS: Final = 1_500
"""Maximum age of a robot's own sensors, as of its pose. A sensor that reports twice a second may miss one reading."""
FROZEN_MS: Final = 1_400
"""How long a camera may repeat a frame by default: longer than a second, in which a camera's clock ticks."""
FROZEN_MS_MAX: Final = 60_000
"""Maximum `frozen_ms` of a detector's camera. A stream that repeats a frame for longer is opened again."""
STATE_AGE_MAX_MS: Final = 10_000
"""Maximum age of other devices' state in an inference: three lifetimes of a reading in the mesh, so two readings may be
lost. The traffic features use state that is at most half as old (features/junctions/forecast.py). An estimate
with margin.
"""

"""Limits of the agent's messages and memory, with the reason for each number.

Each name ends with its unit. "Guess" means that the number has not been measured.
"""

from typing import Final

# Payloads
PAYLOAD_BYTES_MAX: Final = 64 * 1024
"""Holds a whole task set, and fits in one link frame. Larger content travels in chunks."""
AT_MS_MAX: Final = 2**47 - 1
"""Year 6429. Shifted by the 16 bits of the logical clock it still fits a signed 64-bit integer."""
COUNT_MAX: Final = 2**53 - 1
"""The largest integer that every JSON parser keeps exactly."""
REPLICAS_MAX: Final = 1_024
"""Replicas in one task set: a writer has one for each of its starts, and the earliest are forgotten. A device that was
away since then may bring back a task that was removed. Also incarnations in one counter, of which this release writes
two."""
TASKS_MAX: Final = 512
"""Tasks in one set; at 100 bytes each they fit the payload. A typical site has tens."""
DOTS_MAX: Final = 64
"""Concurrent additions of one task, each from a different device."""
READING_LEVELS_MAX: Final = 32
"""Nesting of objects and arrays in a sensor's reading. The JSON writer of the world report fails beyond 250."""
SERVED_MAX: Final = 16
"""Models and stages that one device runs for others. Each has a worker of 13 MB."""
RULES_MAX: Final = 64
"""Rules of one device, each of which is compared with every new value that it watches. Guess."""
RELEASE_CHARACTERS_MAX: Final = 32
RUNTIME_CHARACTERS_MAX: Final = 64
SENSOR_STATE_CHARACTERS_MAX: Final = 32
"""Of names that a device publishes about itself; longer ones are cut. The Edge TPU's may be a path."""
SENSORS_MAX: Final = 16
"""As many cameras as one machine can decode. Guess."""
LABEL_CHARACTERS_MAX: Final = 32
"""Of a label that people teach: as many as for the kind of an obstacle."""
NOISE_MAX: Final = 1e6
"""Usual size of the noise that is added to integers. It is drawn from 2^53 chances, so that larger noise would have
gaps, and none at all beyond 1e18."""
REASON_CHARACTERS_MAX: Final = 200
"""Two lines on a terminal."""

# The world
KEPT_TOPICS_MAX: Final = 90_000
"""Retained topics, deleted ones included; the mesh's retained map has the same limit."""
FRESH_TOPICS_MAX: Final = 10_000
"""Readings, inferences, resources and links: 1,000 devices with ten each, about 10 MB."""
READINGS_PER_DEVICE_MAX: Final = 256
"""16 sensors with 16 readings each. One device that invents names cannot push out the readings of others."""
OBSTACLES_MAX: Final = 8_192
"""Unexpired obstacles, removed ones included: 100 devices with 80 each, about 6 MB."""

# Liveness
PEERS_MAX: Final = 1_024
"""At 8 KB of heartbeat intervals each: 8 MB."""
LAG_TOLERATED_NS: Final = 250_000_000
"""A quarter of a heartbeat interval. A later event loop also processes heartbeats late. Guess."""
HEALTH_MAX: Final = 7
"""Makes every time-out at most eight times as long; memberlist's awareness multiplier."""

# The device's own model
DEADLINE_MS: Final = 1_000
"""Maximum age of a reading when its inference starts. An inference message lives as long in the mesh (topics.md), so a
later result would reach no other device."""
STATE_AGE_MAX_MS: Final = 10_000
"""Maximum age of the other devices' state in an inference. Three lifetimes of a reading in the mesh, so two may be
lost. The traffic features use state that is half as old at most (flockmq_agent/apps/traffic/forecast.py). A guess with
margin."""

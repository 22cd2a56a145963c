"""Limits of calls, each with its reason. Values that are called estimates have not been measured."""

from typing import Final

from flockmq_broker.mesh.limits import BODY_BYTES_MAX as DECOMPRESSED_BYTES_MAX
from flockmq_broker.mqtt.limits import KIB, MIB

# Calls and services
WAITING_MAX: Final = 1_024
"""Maximum outgoing calls that wait for an answer. The mesh has capacity for twice as many bundles."""
HANDLERS_MAX: Final = 64
"""Maximum concurrent requests per service; further callers get `busy`. The value is an estimate."""
HANDLER_S_MAX: Final = 600.0
"""How long a handler may take: no call has a later deadline."""
GRACE_S: Final = 0.25
"""How long to wait after the deadline for the mesh to report why a call was not delivered. An estimate."""
ERROR_CHARACTERS_MAX: Final = 500
"""How much of an error's text is sent back. The value is an estimate."""

# Binary bodies
PART_BYTES: Final = 64 * KIB
"""Size of one part: 5 ms on a link of 100 Mbit/s, after which an urgent message can overtake."""
BODY_BYTES_MAX: Final = 17 * MIB
"""The largest tensor of a model as float32, 16 MiB, with a description."""
DIRECT_BODY_BYTES_MAX: Final = DECOMPRESSED_BYTES_MAX
"""Maximum size of a request or answer that goes straight to a neighbour: receivers decompress no more."""
PARTS_MAX: Final = -(-BODY_BYTES_MAX // PART_BYTES)
JOINING_BYTES_MAX: Final = 2 * BODY_BYTES_MAX
"""Maximum total size of incomplete bodies. The oldest body of the sender with the most bytes is evicted first."""
JOINING_S_MAX: Final = 30.0
"""How long to wait for the next part: three times the usual deadline of a call."""
ROOM_WAIT_S: Final = 0.005
"""Pause while the mesh cannot accept another part of a large body: a megabyte may be in flight to one device."""

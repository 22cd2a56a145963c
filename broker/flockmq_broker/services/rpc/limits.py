"""Limits of calls, each with its reason. "Guess" means that the number has not been measured."""

from typing import Final

from flockmq_broker.mesh.limits import BODY_BYTES_MAX as DECOMPRESSED_BYTES_MAX
from flockmq_broker.mqtt.limits import KIB, MIB

# Calls and services
WAITING_MAX: Final = 1_024
"""Own calls that wait for an answer; the mesh has room for twice as many bundles."""
HANDLERS_MAX: Final = 64
"""Requests that one service serves at once; further callers get `busy`. Guess."""
HANDLER_S_MAX: Final = 600.0
"""How long a handler may take: no call has a later deadline."""
GRACE_S: Final = 0.25
"""How long to wait after the deadline for the mesh to report why a call was not delivered. Guess."""
ERROR_CHARACTERS_MAX: Final = 500
"""How much of an error's text is sent back. Guess."""

# Binary bodies
PART_BYTES: Final = 64 * KIB
"""5 ms of a link of 100 Mbit/s, after which an urgent message can overtake."""
BODY_BYTES_MAX: Final = 17 * MIB
"""The largest tensor of a model as float32, 16 MiB, with a description."""
DIRECT_BODY_BYTES_MAX: Final = DECOMPRESSED_BYTES_MAX
"""Of a request or answer that goes straight to a neighbour: receivers decompress no more."""
PARTS_MAX: Final = -(-BODY_BYTES_MAX // PART_BYTES)
JOINING_BYTES_MAX: Final = 2 * BODY_BYTES_MAX
"""Incomplete bodies of all devices together. The oldest one of the device with the most goes first."""
JOINING_S_MAX: Final = 30.0
"""How long to wait for the next part: three times the usual deadline of a call."""
ROOM_WAIT_S: Final = 0.005
"""Pause while the mesh has no room for another part of a large body: a megabyte may be in flight to one device."""

"""Limits of calls, each with its reason. Values that are called estimates have not been measured."""

from typing import Final

from flockmq_broker.mesh.limits import BODY_BYTES_MAX as DECOMPRESSED_BYTES_MAX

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

# Binary bodies; `base/multipart.py` has the limits of their parts
DIRECT_BODY_BYTES_MAX: Final = DECOMPRESSED_BYTES_MAX
"""Maximum size of a request or answer that goes straight to a neighbour: receivers decompress no more."""
ROOM_WAIT_S: Final = 0.005
"""Pause while the mesh cannot accept another part of a large body: a megabyte may be in flight to one device."""

"""Limits of requests from programs, each with its reason. "Guess" means that the number has not been measured."""

from typing import Final

from flockmq_broker.mqtt.limits import KIB, MIB
from flockmq_broker.services.rpc.limits import BODY_BYTES_MAX as CALL_BYTES_MAX

DEADLINE_S: Final = 10.0
"""For requests that name no time-out; that of a call."""
DEADLINE_S_MAX: Final = 60.0
"""The longest time-out; later ones count as this. Guess."""
TEXT_MAX: Final = 500
"""Characters of an error, which may quote the client. gRPC's clients refuse answers with more than 8 KB of headers."""
DIMENSIONS_MAX: Final = 8
"""As in a manifest. A message has room for millions, so no more are read than show that a shape is wrong."""

# Tensors as numbers: reading and writing them blocks the event loop, even from a thread, since Python's lock is held.
NUMBERS_MAX: Final = 64 * KIB
"""Values of such a tensor: 6 ms to read, and 5 ms to write. 4 million take 0.5 s each. As bytes they take 20 ms."""
NUMBER_CHARACTERS_MAX: Final = 64
"""Characters of JSON for each value: up to 24 for the number, the rest for brackets and indentation. Without a limit, a
long list of empty lists takes 30 times its size in memory."""
JSON_BYTES_MAX: Final = 2 * MIB
"""The JSON of a request: NUMBERS_MAX values of 24 characters, with spaces. Takes 2 ms before its numbers are read."""

# HTTP
BODY_BYTES_MAX: Final = 32 * MIB + JSON_BYTES_MAX
"""The largest tensor, 4 million values, as FP64."""

# gRPC
MESSAGE_BYTES_MAX: Final = CALL_BYTES_MAX
"""The largest tensor as FP32, with its description."""
PLAIN_BYTES_MAX: Final = MIB
"""All of a request but its raw tensors: NUMBERS_MAX values of up to 10 bytes. Once parsed, it may take 45 MB: 17 MB of
empty inputs took 780 MB, and a second."""
FIELDS_MAX: Final = 128
"""Fields of a request: inputs, outputs, parameters and raw tensors, of which HTTP allows 88."""
CALLS_MAX: Final = 16
"""Calls at once; further ones end with RESOURCE_EXHAUSTED. So many of the largest messages take 272 MB."""
STOP_S: Final = 1.0
"""How long calls may still take when the device stops. Guess."""

"""Limits of Open Inference Protocol requests, each with its reason. Values marked as estimates were not measured."""

from typing import Final

from flockmq_broker.api.mqtt import KIB, MIB
from flockmq_broker.api.runtime import BODY_BYTES_MAX as CALL_BYTES_MAX

DEADLINE_S: Final = 10.0
"""Default time-out of a request; the same as for calls between devices."""
DEADLINE_S_MAX: Final = 60.0
"""Maximum time-out; longer time-outs are capped. An estimate."""
TEXT_MAX: Final = 500
"""Maximum length of an error text, which may quote the client. gRPC clients refuse more than 8 KB of headers."""
DIMENSIONS_MAX: Final = 8
"""Maximum rank, as in a manifest. A message can hold millions of dimensions, so only enough are read to detect an
invalid shape."""

# Tensors sent as numbers instead of bytes: converting them holds the GIL, so it blocks the event loop even from a
# thread.
NUMBERS_MAX: Final = 64 * KIB
"""Maximum number of values in such a tensor: 6 ms to read, and 5 ms to write. 4 million values take 0.5 s each way, but
20 ms as bytes."""
NUMBER_CHARACTERS_MAX: Final = 64
"""Maximum JSON characters per value: up to 24 for the number, the rest for brackets and indentation. Without a limit, a
long list of empty lists takes 30 times its size in memory."""
JSON_BYTES_MAX: Final = 2 * MIB
"""Maximum size of a request's JSON: NUMBERS_MAX values of 24 characters, with spaces. Parsing it takes 2 ms, without
converting the numbers."""

# HTTP
BODY_BYTES_MAX: Final = 32 * MIB + JSON_BYTES_MAX
"""Maximum body size: the largest tensor, 4 million values, as FP64."""

# gRPC
MESSAGE_BYTES_MAX: Final = CALL_BYTES_MAX
"""Maximum message size: the largest tensor as FP32, with its description."""
PARSED_BYTES_MAX: Final = MIB
"""Maximum size of a request without its raw tensors: NUMBERS_MAX values of up to 10 bytes. Once parsed, it may take 45
MB: 17 MB of empty inputs took 780 MB, and a second."""
FIELDS_MAX: Final = 128
"""Maximum number of fields in a request: inputs, outputs, parameters and raw tensors. HTTP allows 88 of these."""
CALLS_MAX: Final = 16
"""Maximum concurrent calls; further calls end with RESOURCE_EXHAUSTED. This many of the largest messages take 272 MB.
"""
STOP_S: Final = 1.0
"""Grace period for calls in progress when the device stops. An estimate."""

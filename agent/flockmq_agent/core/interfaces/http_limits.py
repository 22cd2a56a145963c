"""Limits of the HTTP server, with the reason for each number."""

from typing import Final

from flockmq_broker.mqtt.limits import KIB, MIB

CONNECTIONS_MAX: Final = 128
"""A browser opens six, a client library a few dozen. MQTT clients, neighbours and files need up to 800 of the 1,024
files that a process may usually open."""
LINE_BYTES_MAX: Final = 8 * KIB
"""One header, or the line with the URL; what most servers accept."""
HEADERS_MAX: Final = 64
"""Headers of one request. Browsers send about 20."""
REQUEST_S: Final = 10.0
"""From connecting to the end of the first request's headers, which fit one packet; as for MQTT's CONNECT."""
IDLE_S: Final = 30.0
"""How long a connection stays open between two requests. Prometheus asks every 15 s. Guess."""

BODY_BYTES_MAX: Final = 64 * KIB
"""The body of a request, unless its route sets another limit: an MQTT message and a few fields."""
LARGE_BODIES_BYTES_MAX: Final = 96 * MIB
"""All larger bodies together: two requests to infer of the largest size. A device has about 400 MB for everything."""
BODY_S: Final = 10.0
BODY_BYTES_PER_S_MIN: Final = 128 * KIB
"""A body may take BODY_S, and a second more for each of these bytes: a weak radio link. Guess."""
UNREAD_S: Final = 2.0
"""How long the rest of a refused body is still read, so that its client sees the answer instead of a reset."""
STALLED_S: Final = 30.0
"""How long a client may leave an answer or a live stream unread while 64 KiB are waiting for it. Guess."""

CHECK_S: Final = 1.0
"""How often connections of removed users and revoked certificates are looked for, as for MQTT clients."""
RETRY_S: Final = 5.0
"""Between two attempts to listen on a port that another program has."""
STOP_S: Final = 0.2
"""How long requests may still take when the device stops. Live streams delay it by twice as much."""

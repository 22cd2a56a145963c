"""Limits of the HTTP server, with the reason for each number."""

from typing import Final

from flockmq_broker.api.mqtt import KIB, MIB

CONNECTIONS_MAX: Final = 128
"""Maximum number of HTTP connections. A browser opens six, a client library a few dozen. MQTT clients, neighbours and
files need up to 800 of the 1,024 file descriptors that a process usually has."""
LINE_BYTES_MAX: Final = 8 * KIB
"""Maximum length of the request line or of one header, as in most servers."""
HEADERS_MAX: Final = 64
"""Maximum number of headers in one request. Browsers send about 20."""
REQUEST_S: Final = 10.0
"""Timeout from connecting to the end of the first request's headers, which fit one packet; as for MQTT's CONNECT."""
IDLE_S: Final = 30.0
"""Keep-alive timeout between two requests. An estimate; Prometheus scrapes every 15 s."""

BODY_BYTES_MAX: Final = 64 * KIB
"""Default size limit of a request body, enough for an MQTT message and a few fields. A route may set another."""
LARGE_BODIES_BYTES_MAX: Final = 96 * MIB
"""Shared budget of all larger bodies: two inference requests of maximum size. A device has about 400 MB in total."""
BODY_S: Final = 10.0
BODY_BYTES_PER_S_MIN: Final = 128 * KIB
"""Minimum upload rate: a body may take BODY_S plus its size at this rate. An estimate for a weak radio link."""
UNREAD_S: Final = 2.0
"""How long the rest of a refused body is drained, so that the client sees the response instead of a reset."""
STALLED_S: Final = 30.0
"""How long a client may leave a response or live stream unread while 64 KiB are buffered. An estimate."""

CHECK_S: Final = 1.0
"""Interval between checks for connections of removed users and revoked certificates, as for MQTT clients."""
RETRY_S: Final = 5.0
"""Interval between attempts to listen on a port that another program is using."""
STOP_S: Final = 0.2
"""Grace period for running requests when the device stops. Live streams delay the stop by twice this time."""

"""The ALPN names of TLS connections. They stand apart, since a device without an identity does not load `trust.py`."""

from typing import Final

KEYS_ALPN: Final = "flockmq-datagrams/1"
"""The ALPN name of a connection that fetches the keys for datagrams."""
RELAY_ALPN: Final = "flockmq-relay/1"
"""The ALPN name by which a member declares that it forwards another program's connection. Its certificate is then no
login."""

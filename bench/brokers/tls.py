"""Mutual TLS for Mosquitto and its clients, with the identities of a fleet."""

from __future__ import annotations

import getpass
import ssl
from pathlib import Path
from typing import Final

from flockmq_broker.security.identity.folder import AUTHORITY_FILE, CERTIFICATE_FILE, KEY_FILE

__all__ = ["client_context", "tls_files", "tls_listener"]

_LISTENER: Final = """\
user {user}
listener {port} {host}
cafile {0}
certfile {1}
keyfile {2}
require_certificate true
use_identity_as_username true
"""


def tls_files(identity: str | Path) -> tuple[str, str, str]:
    """Return the authority's certificate, the own certificate and the key in an identity folder."""
    folder = Path(identity)
    return str(folder / AUTHORITY_FILE), str(folder / CERTIFICATE_FILE), str(folder / KEY_FILE)


def tls_listener(identity: str | Path, port: int, host: str = "127.0.0.1") -> str:
    """Return the lines of mosquitto.conf for a listener. Mosquitto keeps its user, who alone may read the key."""
    return _LISTENER.format(*tls_files(identity), user=getpass.getuser(), port=port, host=host)


def client_context(identity: str | Path) -> ssl.SSLContext:
    """Return the context of a client, which accepts any broker of its fleet."""
    authority, certificate, key = tls_files(identity)
    context = ssl.create_default_context(cafile=authority)
    context.check_hostname = False
    context.load_cert_chain(certificate, key)
    return context

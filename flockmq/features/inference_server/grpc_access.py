"""Access control for the gRPC server: local programs with the HTTP server's users, or fleet members over TLS."""

from __future__ import annotations

import asyncio
import ssl
from typing import TYPE_CHECKING, Any, Protocol

import grpc

from flockmq.features.http.client import HttpClient, name_and_password
from flockmq.features.inference_server.errors import InferenceErrorCode, InferenceRefusedError
from flockmq_broker.api.errors import NotAdmitted
from flockmq_broker.api.runtime import read_secret
from flockmq_broker.api.security import (
    AUTHORITY_FILE,
    CERTIFICATE_FILE,
    KEY_FILE,
    ClientRefusedError,
    InvalidCertificateError,
    Right,
    may,
    read_authority,
    read_pem,
    verify_member,
)

if TYPE_CHECKING:
    from pathlib import Path

    from flockmq_broker.api.node import BrokerNode
    from flockmq_broker.api.security import Trust


class GrpcAccess(Protocol):
    """An authentication and authorisation policy for gRPC calls."""

    def credentials(self) -> Any:
        """Return the server's TLS credentials; None for plain text."""

    async def check(self, context: Any, *, infers: bool) -> None:
        """Authenticate the caller. If `infers` is true, the caller also needs the right to run inferences.

        Raises:
            InferenceRefusedError: The caller is not authenticated or not authorised.
        """


class ProgramAccess(GrpcAccess):
    """Admits programs on this machine under the rules of the device's plain MQTT port.

    If that port requires a user name and password, they are sent as in HTTP: `authorization: Basic ...`.

    Args:
        node: The device's node.
    """

    def __init__(self, node: BrokerNode) -> None:
        self._node = node

    def credentials(self) -> Any:
        """See `GrpcAccess.credentials`."""
        return None

    async def check(self, context: Any, *, infers: bool) -> None:
        """See `GrpcAccess.check`."""
        metadata = dict(context.invocation_metadata() or ())
        admission = self._node.clients.admission
        name, password = name_and_password(metadata.get("authorization"), admission.users)
        sender = asyncio.Transport({"peername": ("127.0.0.1", 0)})
        try:
            admitted = await admission.admit(name, password, sender)
        except ClientRefusedError:
            text = "a user's name and password are required, as for HTTP"
            raise InferenceRefusedError(InferenceErrorCode.UNAUTHENTICATED, text) from None
        client = HttpClient(admitted, self._node.device, admission.trust is not None)
        if not client.has(Right.INFER if infers else Right.READ):
            raise InferenceRefusedError(InferenceErrorCode.FORBIDDEN, client.limit)


class MemberAccess(GrpcAccess):
    """Admits fleet members over mutual TLS. Their certificates are validated on every call.

    Args:
        folder: The device's identity folder.
        trust: Provides revocations and the trusted time.
    """

    def __init__(self, folder: Path, trust: Trust) -> None:
        self._folder = folder
        self._trust = trust
        self._authority = read_authority(folder / AUTHORITY_FILE)
        self._changed_ns = 0

    def credentials(self) -> Any:
        """See `GrpcAccess.credentials`. The credentials are reloaded when the device's certificate is renewed."""
        return grpc.dynamic_ssl_server_credentials(
            self._configuration(), self._renewed, require_client_authentication=True
        )

    async def check(self, context: Any, *, infers: bool) -> None:
        """See `GrpcAccess.check`."""
        (pem,) = context.auth_context()["x509_pem_cert"]
        try:
            certificate, _ = verify_member(ssl.PEM_cert_to_DER_cert(pem.decode()), self._authority)
            who = self._trust.admit_member(certificate, "gRPC").identity
        except (InvalidCertificateError, NotAdmitted) as error:
            raise InferenceRefusedError(InferenceErrorCode.UNAUTHENTICATED, str(error)) from None
        if infers and not may(who, Right.INFER, self._trust.identity.name, secured=True):
            raise InferenceRefusedError(
                InferenceErrorCode.FORBIDDEN, f"{who.name} has read-only access"
            )

    def _renewed(self) -> Any:
        """Return the new TLS configuration if the certificate has changed. A gRPC thread calls this per handshake."""
        if (self._folder / CERTIFICATE_FILE).stat().st_mtime_ns == self._changed_ns:
            return None
        return self._configuration()

    def _configuration(self) -> Any:
        self._changed_ns = (self._folder / CERTIFICATE_FILE).stat().st_mtime_ns
        own = read_pem(self._folder / CERTIFICATE_FILE, "CERTIFICATE")
        key = read_secret(self._folder / KEY_FILE, "key of this device")
        return grpc.ssl_server_certificate_configuration([(key, own)], self._authority)

"""Decides who may call a device's gRPC server: users of its HTTP server, and other devices of the fleet."""

from __future__ import annotations

import asyncio
import ssl
from typing import TYPE_CHECKING, Any, Protocol

import grpc

from flockmq_agent.http.client import HttpClient, name_and_password
from flockmq_agent.http.kserve.errors import InferenceRefused, Reason
from flockmq_broker.base.errors import NotAdmitted
from flockmq_broker.base.files.secret_file import read_secret
from flockmq_broker.security.acl.rights import Right, may
from flockmq_broker.security.identity.certificates import verify_member
from flockmq_broker.security.identity.folder import AUTHORITY_FILE, CERTIFICATE_FILE, KEY_FILE
from flockmq_broker.security.identity.member import CertificateInvalid
from flockmq_broker.security.identity.pem import read_authority, read_pem
from flockmq_broker.server.admission.logins import ConnectRefused

if TYPE_CHECKING:
    from pathlib import Path

    from flockmq_broker.node.node import Node
    from flockmq_broker.security.trust import Trust

__all__ = ["Access", "MemberAccess", "ProgramAccess"]


class Access(Protocol):
    """Decides who may call."""

    def credentials(self) -> Any:
        """Return the server's side of TLS; None to use none."""

    async def check(self, context: Any, *, infers: bool) -> None:
        """Check the sender of a call, which needs a right of its own if it `infers`.

        Raises:
            InferenceRefused: It may not call.
        """


class ProgramAccess(Access):
    """Lets programs of this machine call by the rules of the device's plain MQTT port.

    Where that port wants a user's name and password, they come as in HTTP: `authorization: Basic ...`.

    Args:
        node: The device's node.
    """

    def __init__(self, node: Node) -> None:
        self._node = node

    def credentials(self) -> Any:
        """See `Access.credentials`."""
        return None

    async def check(self, context: Any, *, infers: bool) -> None:
        """See `Access.check`."""
        metadata = dict(context.invocation_metadata() or ())
        admission = self._node.admission
        name, password = name_and_password(metadata.get("authorization"), admission.users)
        sender = asyncio.Transport({"peername": ("127.0.0.1", 0)})
        try:
            admitted = await admission.admit(name, password, sender)
        except ConnectRefused:
            text = "a user's name and password are required, as for HTTP"
            raise InferenceRefused(Reason.UNAUTHENTICATED, text) from None
        client = HttpClient(admitted, self._node.device, admission.trust is not None)
        if infers and not client.has(Right.INFER):
            raise InferenceRefused(Reason.FORBIDDEN, f"{client.name} may only read")


class MemberAccess(Access):
    """Lets members of the fleet call over TLS, with certificates that are valid at each call.

    Args:
        folder: The device's identity folder.
        trust: Knows revocations and the time.
    """

    def __init__(self, folder: Path, trust: Trust) -> None:
        self._folder = folder
        self._trust = trust
        self._authority = read_authority(folder / AUTHORITY_FILE)
        self._changed_ns = 0

    def credentials(self) -> Any:
        """See `Access.credentials`. They follow renewals of the device's certificate."""
        return grpc.dynamic_ssl_server_credentials(
            self._configuration(), self._renewed, require_client_authentication=True
        )

    async def check(self, context: Any, *, infers: bool) -> None:
        """See `Access.check`."""
        (pem,) = context.auth_context()["x509_pem_cert"]
        try:
            certificate, _ = verify_member(ssl.PEM_cert_to_DER_cert(pem.decode()), self._authority)
            who = self._trust.admit_member(certificate, "gRPC").identity
        except (CertificateInvalid, NotAdmitted) as error:
            raise InferenceRefused(Reason.UNAUTHENTICATED, str(error)) from None
        if infers and not may(who, Right.INFER, self._trust.identity.name, secured=True):
            raise InferenceRefused(Reason.FORBIDDEN, f"{who.name} may only read")

    def _renewed(self) -> Any:
        """Return the device's certificate if it has changed; called before each handshake, in a thread of gRPC."""
        if (self._folder / CERTIFICATE_FILE).stat().st_mtime_ns == self._changed_ns:
            return None
        return self._configuration()

    def _configuration(self) -> Any:
        self._changed_ns = (self._folder / CERTIFICATE_FILE).stat().st_mtime_ns
        own = read_pem(self._folder / CERTIFICATE_FILE, "CERTIFICATE")
        key = read_secret(self._folder / KEY_FILE, "key of this device")
        return grpc.ssl_server_certificate_configuration([(key, own)], self._authority)

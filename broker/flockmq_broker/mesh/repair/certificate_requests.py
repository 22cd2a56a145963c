"""Fetches the certificates of origins on demand.

A relay checks signatures before it forwards, so the neighbour that sent a signed bundle has the certificate of its
origin. A device without that certificate parks the bundle, requests the certificate from the neighbour
(CERTIFICATE_REQUEST), and processes the bundle again when the answer (CERTIFICATES) arrives. So each device receives
the certificates that it needs, once, one round trip late.

Only requested certificates are looked at, and each one is charged to the neighbour's work budget. An invalid one is a
bad frame. When too much is parked, the oldest records are dropped; repair fetches reliable bundles again.
"""

from __future__ import annotations

from collections import OrderedDict, deque
from typing import TYPE_CHECKING, NamedTuple

from flockmq_broker.mesh.limits import (
    CERTIFICATE_REQUESTS_MAX,
    CERTIFICATE_RETRY_MS,
    MS,
    PARKED_BYTES_MAX,
    PARKED_RECORDS_MAX,
    WORK_CERTIFICATE,
)
from flockmq_broker.mesh.wire.control import CertificateRequest, Certificates
from flockmq_broker.mesh.wire.frame import InvalidFrameError
from flockmq_broker.mesh.wire.tags import UntrustedCertificateError

if TYPE_CHECKING:
    from flockmq_broker.mesh.link.peer import Peer
    from flockmq_broker.mesh.wire.tags import Authenticator


class ParkedRecord(NamedTuple):
    """A record that waits for a certificate."""

    signer: int
    sender: str
    """The neighbour that sent the record."""
    kind: int
    data: bytes
    since_ns: int
    """When the record arrived; its remaining lifetime counts from this time."""


class CertificateRequests:
    """Requests missing certificates, answers such requests, and holds the records that wait.

    Args:
        authenticator: Stores the certificates; None if bundles have no tags.
    """

    def __init__(self, authenticator: Authenticator | None) -> None:
        self._authenticator = authenticator
        self._requested_ns: OrderedDict[tuple[str, int], int] = OrderedDict()
        """When each certificate was last requested, by neighbour and signing key."""
        self._parked: deque[ParkedRecord] = deque()
        self._parked_bytes = 0

    def park(self, peer: Peer, signer: int, kind: int, data: bytes, now_ns: int) -> None:
        """Hold a record until its certificate arrives, and request the certificate from the record's sender."""
        self._parked.append(ParkedRecord(signer, peer.name, kind, data, now_ns))
        self._parked_bytes += len(data)
        while len(self._parked) > PARKED_RECORDS_MAX or self._parked_bytes > PARKED_BYTES_MAX:
            self._parked_bytes -= len(self._parked.popleft().data)
        key = (peer.name, signer)
        requested_ns = self._requested_ns.get(key)
        if requested_ns is not None and now_ns - requested_ns < CERTIFICATE_RETRY_MS * MS:
            return
        self._requested_ns[key] = now_ns
        self._requested_ns.move_to_end(key)
        if len(self._requested_ns) > CERTIFICATE_REQUESTS_MAX:
            self._requested_ns.popitem(last=False)
        peer.send(CertificateRequest([signer]))

    def on_request(self, peer: Peer, request: CertificateRequest, now_ns: int) -> None:
        """Send the requested certificates that this device has."""
        peer.work_budget.charge(
            WORK_CERTIFICATE * len(request.signers), "certificate requests", now_ns
        )
        if self._authenticator is None:
            return
        candidates = [
            (signer, self._authenticator.certificate(signer)) for signer in request.signers
        ]
        rows = [
            (signer, certificate) for signer, certificate in candidates if certificate is not None
        ]
        if rows:
            peer.send(Certificates(rows))

    def on_certificates(self, peer: Peer, answer: Certificates, now_ns: int) -> list[ParkedRecord]:
        """Store requested certificates. Returns the records that waited for them, to be processed again.

        Raises:
            InvalidFrameError: A certificate is invalid, or belongs to another key.
        """
        peer.work_budget.charge(WORK_CERTIFICATE * len(answer.certificates), "certificates", now_ns)
        known_signers: set[int] = set()
        for signer, certificate in answer.certificates:
            requested_ns = self._requested_ns.pop((peer.name, signer), None)
            if self._authenticator is None or requested_ns is None:
                continue
            try:
                added = self._authenticator.add_certificate(certificate)
            except UntrustedCertificateError as error:
                raise InvalidFrameError(f"invalid certificate: {error}") from None
            if added != signer:
                raise InvalidFrameError("certificate does not belong to the requested key")
            known_signers.add(signer)
        ready = [parked for parked in self._parked if parked.signer in known_signers]
        if ready:
            self._parked = deque(
                parked for parked in self._parked if parked.signer not in known_signers
            )
            self._parked_bytes = sum(len(parked.data) for parked in self._parked)
        return ready

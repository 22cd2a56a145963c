"""TLS certificate checks for commands that connect to a device or to the backbone."""

from __future__ import annotations

import ssl
from ipaddress import ip_address
from typing import TYPE_CHECKING, Any

from flockmq_broker.api.errors import NotAdmitted

if TYPE_CHECKING:
    from flockmq_broker.api.security import Trust


class FleetTls:
    """Connects with TLS to devices of a fleet, and checks their certificates.

    Args:
        trust: The user's identity, and the certificates that it trusts.
        expected: Id of the only device to accept; None accepts any device of the fleet.
    """

    sends_host = False
    """Whether the TLS handshake sends the host name (SNI), by which a proxy may choose the broker."""

    def __init__(self, trust: Trust, expected: str | None = None) -> None:
        self.context = trust.client
        self.device = ""
        """Id of the device that answered, from its certificate."""
        self.refused = ""
        """Why the device that answered was not accepted."""
        self._trust = trust
        self._expected = expected
        _check_handshakes(self)

    def check(self, certificate: Any, where: str) -> None:
        """Check the certificate of the device at an address, after the handshake.

        Raises:
            ConnectionError: The certificate is not accepted.
        """
        try:
            holder = (
                self._trust.admit(certificate, where)
                if self._expected is None
                else self._trust.admit_neighbour(certificate, self._expected, where)
            )
        except NotAdmitted as error:
            self.refused = str(error)
            raise ConnectionError(str(error)) from None
        self.device = holder.identity.name


class BackboneTls:
    """Replaces `FleetTls` for a backbone broker whose certificate the fleet's authority has signed.

    The authority gives the unit `broker` only to backbones, so such a certificate counts at any address, such as a
    tunnel's. Any other certificate must name the host, or a device could pose as the backbone.

    Args:
        trust: The user's identity.
        host: The name or address that is dialled.
    """

    device = refused = ""
    sends_host = True

    def __init__(self, trust: Trust, host: str) -> None:
        self.context = trust.client_for_brokers()
        self.context.check_hostname = False
        self._host = host
        _check_handshakes(self)

    def check(self, certificate: Any, where: str) -> None:
        """Check the broker's certificate, whose signature the handshake has verified.

        Raises:
            ConnectionError: The certificate is not accepted.
        """
        is_backbone = (("organizationalUnitName", "broker"),) in certificate["subject"]
        names = {_canonical(name) for _, name in certificate.get("subjectAltName", ())}
        if not is_backbone and _canonical(self._host) not in names:
            self.refused = f"the certificate at {where} was issued neither for a backbone broker nor for {self._host}"
            raise ConnectionError(self.refused)


def _canonical(host: str) -> str:
    try:
        return str(ip_address(host))
    except ValueError:
        return host.lower()


def _check_handshakes(tls: FleetTls | BackboneTls) -> None:
    """Make the context's sockets call `check`, since paho has no hook between the handshake and the login."""

    class CheckedSocket(ssl.SSLSocket):
        def do_handshake(self, *arguments: Any) -> None:
            try:
                super().do_handshake(*arguments)
                tls.check(self.getpeercert(), str(self.getpeername()[0]))
            except OSError:
                self.close()  # paho would leave it open
                raise

    tls.context.sslsocket_class = CheckedSocket

"""TLS certificate checks for commands that connect to a device or to the backbone."""

from __future__ import annotations

import ssl
from typing import TYPE_CHECKING, Any

from flockmq_broker.api.errors import NotAdmitted

if TYPE_CHECKING:
    from flockmq_broker.api.security import Trust

__all__ = ["BackboneTls", "FleetTls"]


class FleetTls:
    """Connects with TLS to devices of a fleet, and checks their certificates.

    Args:
        trust: The user's identity, and the certificates that it trusts.
        expected: Id of the only device to accept; None accepts any device of the fleet.
    """

    def __init__(self, trust: Trust, expected: str | None = None) -> None:
        self.context = trust.client
        self.device = ""
        """Id of the device that answered, from its certificate."""
        self.refused = ""
        """Why the device that answered was not accepted."""
        self._trust = trust
        self._expected = expected
        tls = self

        class CheckedSocket(ssl.SSLSocket):
            def do_handshake(self, *arguments: Any) -> None:
                super().do_handshake(*arguments)
                try:
                    tls.check(self.getpeercert(), str(self.getpeername()[0]))
                except ConnectionError:
                    self.close()  # paho would leave it open
                    raise

        self.context.sslsocket_class = CheckedSocket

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

    Args:
        trust: The user's identity.
    """

    device = refused = ""

    def __init__(self, trust: Trust) -> None:
        self.context = trust.client_for_brokers()

    def check(self, certificate: Any, where: str) -> None:
        """Accept the broker: the handshake has checked its certificate and host name."""

"""A fleet for tests: an authority and its members in a folder, at a chosen time."""

from flockmq_broker.security.authority.certificate_authority import Authority
from flockmq_broker.security.identity.limits import LIFE_DAYS
from flockmq_broker.security.identity.member import Role, WallClockReading
from flockmq_broker.security.signing.bundle_tags import BundleAuthenticator
from flockmq_broker.security.trust import TlsAt, Trust

T_MS = 1_900_000_000_000
"""March 2030, so neither the system's time nor 1970."""


class FleetIdentities:
    """The authority is in `directory/ca`, each member in `directory/NAME`."""

    def __init__(self, directory, name="town", now_ms=T_MS):
        self.directory = directory
        self.name = name
        self.authority = directory / "ca"
        self.now_ms = now_ms
        Authority.create(self.authority, name, now_ms)

    def join(self, name, role=Role.DEVICE, *, days=LIFE_DAYS, at_ms=None):
        """Add a member, and return its identity folder."""
        folder = self.directory / name
        now_ms = self.now_ms if at_ms is None else at_ms
        with Authority.at(self.authority, self.now_ms) as authority:
            authority.create_identity_folder(folder, name, role, now_ms, days=days)
        return folder

    def renew(self, name, at_ms):
        """Return a renewed certificate for a member, as PEM."""
        with Authority.at(self.authority, self.now_ms) as authority:
            return authority.renew(name, at_ms).pem.encode()

    def revoke(self, name):
        """Revoke a member, and return the revocation list, as PEM."""
        with Authority.at(self.authority, self.now_ms) as authority:
            authority.revoke(name, self.now_ms)
            return authority.revocation_list(self.now_ms)

    def trust(self, name, clock=None):
        """Return the `Trust` of a member, which is added if it does not exist."""
        clock = clock or (lambda: WallClockReading(self.now_ms, synchronised=True))
        return Trust(self._folder(name), clock)

    def seals(self, name, strength):
        """Return what `Trust.seals` does, without the time to verify the member's own certificate."""
        folder = self._folder(name)
        return BundleAuthenticator(
            folder, self.name, name, frozenset, strength, lambda: self.now_ms
        )

    def tls(self, name, clock=None):
        """Return the `TlsAt` of a node with this name."""
        return TlsAt(self.trust(name, clock), "127.0.0.1", 0)

    def _folder(self, name):
        folder = self.directory / name
        return folder if folder.exists() else self.join(name)

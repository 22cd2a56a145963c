"""The identity of an operator that a device may publish versions with: `operator` in `[http]`."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING, NamedTuple

from flockmq.models.publishing.history import FOLDER
from flockmq_broker.api.errors import IdentityUnusable
from flockmq_broker.api.runtime import wall_ms
from flockmq_broker.api.security import (
    AUTHORITY_FILE,
    InvalidCertificateError,
    read_authority,
    read_operator,
    verify_member,
)

if TYPE_CHECKING:
    from pathlib import Path

    from flockmq_broker.api.security import Certificate, Trust


class OperatorIdentity(NamedTuple):
    """An operator's identity folder on a device."""

    folder: Path
    device_folder: Path
    """The device's own identity folder."""
    trust: Trust
    """The device's trust store."""

    def check(self) -> Certificate:
        """Return the operator's certificate if this device can publish with it now.

        Raises:
            IdentityUnusable: The certificate is not from this fleet, not an operator's, expired or revoked, or the
                folder is read-only.
            SecretUnusable: Other users of this machine may read the key.
        """
        _, der, _ = read_operator(self.folder, wall_ms())
        try:
            authority = read_authority(self.device_folder / AUTHORITY_FILE)
            certificate, _ = verify_member(der, authority)
        except (OSError, InvalidCertificateError) as error:
            raise IdentityUnusable(
                f"{self.folder} is not from the fleet of this device: {error}; get an identity from its authority"
            ) from None
        standing = self.trust.standing(certificate)
        if not standing.is_accepted:
            raise IdentityUnusable(
                f"the certificate of {certificate.identity.name} in {self.folder} is {standing}; "
                "set operator in [http] to the folder of another operator"
            )
        published = self.folder / FOLDER
        if published.exists() and not os.access(published, os.W_OK):
            raise IdentityUnusable(
                f"this device cannot write to {published}, where each published version is stored; permit that to its "
                "user, and with ReadWritePaths= to its systemd service"
            )
        return certificate

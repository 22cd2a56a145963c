"""Warns in time about expiring certificates, and names the command that renews each.

A device warns about its own certificate, the authority's, the backbone broker's, and the certificate of each member
that is or was connected to it. So the warnings can be seen on any device, and they include members that nobody
monitors, such as a program that only subscribes.
"""

from __future__ import annotations

import ssl
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from flockmq_broker.security.identity.limits import DAY_MS, expires_soon
from flockmq_broker.security.identity.member import Role

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from flockmq_broker.security.identity.member import Certificate

MEMBERS_MAX: Final = 16
"""Maximum other members named in warnings. If there are more, they are due together, and the same command renews them.
An estimate, not measured."""
_RENEW_ALL: Final = (
    "run `flockmq fleet renew --via HOST` on its machine; HOST is any running device"
)
_RENEW_BROKER: Final = (
    "run `flockmq fleet backbone` again on the authority's machine, and restart the broker"
)


class ValidityPeriod(NamedTuple):
    """The validity period of a certificate, in milliseconds since 1970."""

    from_ms: int
    until_ms: int

    def expires_soon(self, now_ms: int) -> bool:
        """Return whether the certificate expires soon enough to warn about it."""
        return expires_soon(self.until_ms - now_ms, self.until_ms - self.from_ms)

    def left(self, now_ms: int) -> str:
        """Describe the remaining time in words, such as "expires in 3 days"."""
        days = abs(self.until_ms - now_ms) / DAY_MS
        time = f"{days:.0f} days" if days >= 2 else f"{days * 24:.0f} h"
        return f"expires in {time}" if now_ms <= self.until_ms else f"expired {time} ago"


def validity_of(fields: Mapping[str, Any]) -> ValidityPeriod:
    """Return the validity period of a certificate, given as `SSLSocket.getpeercert` returns it."""
    return ValidityPeriod(
        *(ssl.cert_time_to_seconds(fields[at]) * 1000 for at in ("notBefore", "notAfter"))
    )


def authority_validity(context: ssl.SSLContext) -> ValidityPeriod:
    """Return the validity period of the authority's certificate that a TLS context trusts."""
    return max(map(validity_of, context.get_ca_certs()), key=lambda life: life.until_ms)


class ExpiryWatch:
    """Tracks which members of a fleet need a new certificate soon."""

    def __init__(self) -> None:
        self._members: dict[tuple[str, str], Certificate] = {}
        self.broker: ValidityPeriod | None = None
        """The validity period of the backbone broker's certificate, if this device is a gateway."""
        self.signs_until_ms: Callable[[str], int] = lambda _: 0
        """Returns when the newest certificate of a device in the mesh expires; 0 for other members."""

    def see(self, certificate: Certificate, now_ms: int) -> None:
        """Record the certificate of a connected member."""
        key = certificate.site, certificate.identity.name
        if not _life(certificate).expires_soon(now_ms):
            self._members.pop(key, None)
        elif key in self._members or len(self._members) < MEMBERS_MAX:
            self._members[key] = certificate

    def notices(
        self,
        own: Certificate,
        authority: ValidityPeriod,
        now_ms: int,
        is_accepted: Callable[[Certificate], bool],
    ) -> tuple[str, ...]:
        """Return a warning for each certificate that expires soon, the most urgent first.

        Certificates of other members are forgotten once they are no longer accepted, or their device has a newer one.
        """
        self._members = {
            key: member
            for key, member in self._members.items()
            if is_accepted(member)
            and self.signs_until_ms(member.identity.name) <= member.not_after_ms
        }
        members = {**self._members, (own.site, own.identity.name): own}.values()
        candidates = [
            (_life(member), _name(member), self._advice(member, is_own=member is own))
            for member in members
        ]
        candidates.append((authority, "the fleet's authority", _RENEW_ALL))
        if self.broker is not None:
            candidates.append((self.broker, "the backbone broker", _RENEW_BROKER))
        return tuple(
            f"the certificate of {name} {life.left(now_ms)}: {advice}"
            for life, name, advice in sorted(
                candidates, key=lambda candidate: candidate[0].until_ms
            )
            if life.expires_soon(now_ms)
        )

    def _advice(self, certificate: Certificate, *, is_own: bool) -> str:
        """Return the renewal command. A microcontroller has the role `device`, but gets no renewals over the mesh."""
        _, name, role = certificate.identity
        renew = f"run `flockmq fleet renew {certificate.full_name}"
        if role is Role.DEVICE and (is_own or self.signs_until_ms(name)):
            return f"{renew} --via HOST` on the authority's machine; HOST is any running device"
        return f"{renew} --out FOLDER` on the authority's machine, with its identity folder"


def _life(certificate: Certificate) -> ValidityPeriod:
    return ValidityPeriod(certificate.not_before_ms, certificate.not_after_ms)


def _name(certificate: Certificate) -> str:
    return f"{certificate.identity.role} {certificate.identity.name}"

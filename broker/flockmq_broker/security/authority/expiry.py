"""Says in time which certificates expire, and what to type.

A device says so of its own certificate, of the authority's, of each member that is or was connected to it, and of
the broker where sites meet. So whoever looks at any device learns of them, and also those are named that nobody looks
at, such as a program that only reads.
"""

from __future__ import annotations

import ssl
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from flockmq_broker.security.identity.limits import DAY_MS, expires_soon
from flockmq_broker.security.identity.member import Role

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from flockmq_broker.security.identity.member import Certificate

__all__ = ["ExpiryWatch", "Life", "authority_life", "life_of"]

MEMBERS_MAX: Final = 16
"""Others that are named. More are due together, and the same command renews them. Guess."""
_RENEW_ALL: Final = (
    "run `flockmq fleet renew --via HOST` on its machine; HOST is any running device"
)
_RENEW_BROKER: Final = (
    "run `flockmq fleet backbone` again where the authority is, and restart the broker"
)


class Life(NamedTuple):
    """When a certificate begins and ends, in milliseconds since 1970."""

    from_ms: int
    until_ms: int

    def expires_soon(self, now_ms: int) -> bool:
        """Return whether people should know."""
        return expires_soon(self.until_ms - now_ms, self.until_ms - self.from_ms)

    def left(self, now_ms: int) -> str:
        """Return what is left of it, in words."""
        days = abs(self.until_ms - now_ms) / DAY_MS
        time = f"{days:.0f} days" if days >= 2 else f"{days * 24:.0f} h"
        return f"expires in {time}" if now_ms <= self.until_ms else f"expired {time} ago"


def life_of(fields: Mapping[str, Any]) -> Life:
    """Return the life of a certificate, given as `SSLSocket.getpeercert` returns it."""
    return Life(*(ssl.cert_time_to_seconds(fields[at]) * 1000 for at in ("notBefore", "notAfter")))


def authority_life(context: ssl.SSLContext) -> Life:
    """Return the life of the authority's certificate that a TLS context trusts."""
    return max(map(life_of, context.get_ca_certs()), key=lambda life: life.until_ms)


class ExpiryWatch:
    """Knows which members of a fleet soon need another certificate."""

    def __init__(self) -> None:
        self._members: dict[tuple[str, str], Certificate] = {}
        self.broker: Life | None = None
        """Of the broker where sites meet, if this device is a gateway."""
        self.signs_until_ms: Callable[[str], int] = lambda _: 0
        """Returns when the newest certificate of a device of the mesh ends; 0 for other members."""

    def see(self, certificate: Certificate, now_ms: int) -> None:
        """Take note of a member that is connected."""
        key = certificate.site, certificate.identity.name
        if not _life(certificate).expires_soon(now_ms):
            self._members.pop(key, None)
        elif key in self._members or len(self._members) < MEMBERS_MAX:
            self._members[key] = certificate

    def notices(
        self, own: Certificate, authority: Life, now_ms: int, counts: Callable[[Certificate], bool]
    ) -> tuple[str, ...]:
        """Return a sentence for each certificate that expires soon, the most urgent first.

        Others that no longer count are forgotten, and those of devices that have a newer one.
        """
        self._members = {
            key: each
            for key, each in self._members.items()
            if counts(each) and self.signs_until_ms(each.identity.name) <= each.not_after_ms
        }
        members = {**self._members, (own.site, own.identity.name): own}.values()
        found = [
            (_life(each), _name(each), self._advice(each, is_own=each is own)) for each in members
        ]
        found.append((authority, "the fleet's authority", _RENEW_ALL))
        if self.broker is not None:
            found.append((self.broker, "the broker where sites meet", _RENEW_BROKER))
        return tuple(
            f"the certificate of {name} {life.left(now_ms)}: {advice}"
            for life, name, advice in sorted(found, key=lambda each: each[0].until_ms)
            if life.expires_soon(now_ms)
        )

    def _advice(self, certificate: Certificate, *, is_own: bool) -> str:
        """Return what to type. A microcontroller has the role of a device, but gets nothing over the mesh."""
        _, name, role = certificate.identity
        renew = f"run `flockmq fleet renew {certificate.full_name}"
        if role is Role.DEVICE and (is_own or self.signs_until_ms(name)):
            return f"{renew} --via HOST` where the authority is; HOST is any running device"
        return f"{renew} --out FOLDER` where the authority is, with its identity folder"


def _life(certificate: Certificate) -> Life:
    return Life(certificate.not_before_ms, certificate.not_after_ms)


def _name(certificate: Certificate) -> str:
    return f"{certificate.identity.role} {certificate.identity.name}"

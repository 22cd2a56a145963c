"""Remembers which certificates the fleet's authority has revoked: all that any of its lists has ever had.

A revocation is never taken back. So lists are joined, and their order, repetitions and older copies do not matter. The
newest list usually has them all. It does not if the authority's folder was restored from an older copy, and signed two
lists that do not know of each other. Then this device passes both on, the newest first, since devices of release 0.3.0
and earlier read only the first one.

On failure: `IdentityUnusable` if the stored lists cannot be read; an invalid list raises `CertificateInvalid` and
changes nothing.
"""

from __future__ import annotations

import re
from contextlib import suppress
from typing import TYPE_CHECKING, Final, NamedTuple

import msgspec

from flockmq_broker.base.errors import IdentityUnusable
from flockmq_broker.base.files.secret_file import write_file
from flockmq_broker.base.files.text_file import decode_text
from flockmq_broker.security.identity.folder import AUTHORITY_FILE, REVOKED_FILE
from flockmq_broker.security.identity.member import CertificateInvalid
from flockmq_broker.security.identity.pem import read_authority
from flockmq_broker.security.identity.revoked import Revoked

if TYPE_CHECKING:
    from collections.abc import Iterable
    from pathlib import Path

__all__ = ["Revocations", "split_lists"]

LISTS_BYTES_MAX: Final = 240 * 1024
"""What this device passes on fits in one message of the mesh. Beyond it, the oldest lists count only here."""
_LIST: Final = re.compile(r"-----BEGIN X509 CRL-----.*?-----END X509 CRL-----\n?", re.DOTALL)


class _Stored(msgspec.Struct):
    """The content of `revoked.json`."""

    number: int = 0
    """Of the newest list."""
    serials: list[str] = []
    """All that were ever revoked, hexadecimal."""
    pem: str = ""
    """The lists that are passed on."""


class _List(NamedTuple):
    """A revocation list that the authority signed."""

    number: int
    pem: str
    serials: frozenset[int]


def split_lists(pem: bytes) -> list[bytes]:
    """Return each of the revocation lists in a text; the text itself if it has none."""
    return [each.encode() for each in _LIST.findall(pem.decode(errors="replace"))] or [pem]


class Revocations:
    """The revocations that one device knows.

    Args:
        directory: The device's identity folder.

    Raises:
        IdentityUnusable: The stored ones cannot be read.
    """

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._path = directory / REVOKED_FILE
        self._stored = _read(self._path)
        self._unsaved = False
        self.serials = Revoked(int(serial, 16) for serial in self._stored.serials)
        """The serial numbers of revoked certificates; a new object after each change."""

    @property
    def number(self) -> int:
        """The number of the newest list; 0: there is none."""
        return self._stored.number

    @property
    def pem(self) -> str:
        """What other devices have to know; empty: nothing."""
        return self._stored.pem

    def adopt(self, pem: bytes, site: str) -> bool:
        """Add what some lists have; return False if that was known.

        Args:
            pem: The lists.
            site: The URI of the device's site; empty: any.

        Raises:
            CertificateInvalid: They are for another site, or the fleet's authority did not sign them.
            SecretUnusable: They count, but cannot be stored; the next call tries again.
        """
        if pem.decode(errors="replace") != self.pem:
            self._add(self._verified(pem, site))
        if not self._unsaved:
            return False
        write_file(self._path, msgspec.json.encode(self._stored), secret=True)
        self._unsaved = False
        return True

    def are_told_by(self, pem: bytes) -> bool:
        """Return whether a text has all that other devices have to know."""
        if pem.decode(errors="replace") == self.pem:
            return True
        with suppress(CertificateInvalid):
            told, known = self._verified(pem, ""), self._known()
            serials = _union(told)
            return told[0].number >= self.number and all(each.serials <= serials for each in known)
        return not self.pem

    def _add(self, new: list[_List]) -> None:
        number, found = max(each.number for each in new), _union(new)
        if number <= self.number and found <= self.serials:
            return
        lists = list[_List]()
        for each in sorted([*self._known(), *new], key=_order, reverse=True):
            if not lists or not each.serials <= _union(lists):
                lists.append(each)
        while len(lists) > 1 and sum(len(each.pem) for each in lists) > LISTS_BYTES_MAX:
            lists.pop()
        self.serials = Revoked(self.serials | found)
        pem = "".join(each.pem for each in lists)
        serials = sorted(f"{serial:x}" for serial in self.serials)
        self._stored = _Stored(lists[0].number, serials, pem)
        self._unsaved = True

    def _known(self) -> list[_List]:
        return self._verified(self.pem.encode(), "") if self.pem else []

    def _verified(self, pem: bytes, site: str) -> list[_List]:
        from flockmq_broker.security.identity.certificates import read_revocation_list  # noqa: PLC0415 - saves many commands 12 MB

        authority = read_authority(self._directory / AUTHORITY_FILE)
        found, problem = list[_List](), CertificateInvalid("it has no list")
        for each in split_lists(pem):
            try:
                number, serials = read_revocation_list(each, authority, site)
                found.append(_List(number, each.decode(), serials))
            except CertificateInvalid as error:
                problem = error
        if not found:
            raise problem
        return found


def _order(each: _List) -> tuple[int, list[int]]:
    return each.number, sorted(each.serials)


def _union(lists: Iterable[_List]) -> frozenset[int]:
    return frozenset().union(*(each.serials for each in lists))


def _read(path: Path) -> _Stored:
    """Return what is stored; nothing if there is no file."""
    try:
        return msgspec.json.decode(decode_text(path.read_bytes(), path.name), type=_Stored)
    except FileNotFoundError:
        return _Stored()
    except OSError as error:
        raise IdentityUnusable(
            f"{path} cannot be read: {error.strerror}; run this as the user who owns the identity folder"
        ) from None
    except ValueError as error:
        raise IdentityUnusable(
            f"{path} cannot be read: {error}; remove it, and the device receives it again from the fleet"
        ) from None

"""Stores the revoked certificates that a device knows: the union of all revocation lists of the fleet's authority.

A revocation is never undone. So lists are merged, and their order, repetitions and older copies do not matter. The
newest list usually contains all revocations. It does not if the authority's folder was restored from an older backup,
and the authority signed two lists that diverge. This device then forwards both lists, the newest first.

Stored lists that cannot be read raise `IdentityUnusable`. An invalid list raises `InvalidCertificateError` and changes
nothing.
"""

from __future__ import annotations

import re
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple

import msgspec

from flockmq_broker.base.errors import IdentityUnusable
from flockmq_broker.base.files.background_writes import RunWrite, write_now
from flockmq_broker.base.files.secret_file import write_file
from flockmq_broker.base.files.text_file import decode_text
from flockmq_broker.security.identity.folder import AUTHORITY_FILE, REVOKED_FILE
from flockmq_broker.security.identity.member import InvalidCertificateError
from flockmq_broker.security.identity.pem import read_authority
from flockmq_broker.security.identity.revoked import RANDOM_BITS, RevokedSerials

if TYPE_CHECKING:
    from collections.abc import Iterable
    from pathlib import Path

LISTS_BYTES_MAX: Final = 240 * 1024
"""Maximum size of the lists that this device forwards, to fit in one message of the mesh. Beyond this limit the oldest
lists apply only on this device."""
_LIST: Final = re.compile(r"-----BEGIN X509 CRL-----.*?-----END X509 CRL-----\n?", re.DOTALL)


class _RevocationsFile(msgspec.Struct):
    """The content of `revoked.json`."""

    number: int = 0
    """The number of the newest list."""
    serials: list[str] = []
    """The serial numbers of all certificates that were ever revoked, in hexadecimal."""
    pem: str = ""
    """The lists that are forwarded to other devices."""


class _RevocationList(NamedTuple):
    """A revocation list that the authority signed."""

    number: int
    pem: str
    serials: frozenset[int]


def split_lists(pem: bytes) -> list[bytes]:
    """Return each of the revocation lists in a text; the text itself if it has none."""
    return [list_pem.encode() for list_pem in _LIST.findall(pem.decode(errors="replace"))] or [pem]


class Revocations:
    """The revocations that one device knows.

    Args:
        directory: The device's identity folder.

    Raises:
        IdentityUnusable: The stored revocations cannot be read.
    """

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._path = directory / REVOKED_FILE
        self._stored = _read(self._path)
        self._unsaved = False
        self._times: dict[int, int] | None = None
        """By revoked key: its `revoked_ms`. Read from the lists when it is first needed."""
        self.serials = RevokedSerials(int(serial, 16) for serial in self._stored.serials)
        """The serial numbers of revoked certificates; a new object after each change."""

    @property
    def number(self) -> int:
        """The number of the newest list; 0: there is none."""
        return self._stored.number

    @property
    def pem(self) -> str:
        """The revocation lists to forward to other devices; empty if there are none."""
        return self._stored.pem

    def revoked_ms(self, serial: int) -> int:
        """Return the time by which a certificate's key was revoked; 0 if no stored list has it."""
        if self._times is None:
            from flockmq_broker.security.identity.certificates import revocation_times  # noqa: PLC0415 - as in _verified

            self._times = {}
            with suppress(InvalidCertificateError):
                for crl in self._current_lists():
                    for listed, at_ms in revocation_times(crl.pem.encode()).items():
                        self._times[listed >> RANDOM_BITS] = at_ms
        return self._times.get(serial >> RANDOM_BITS, 0)

    def adopt(self, pem: bytes, site: str, run: RunWrite = write_now) -> bool:
        """Merge revocation lists, and store the result. Return False if they contain nothing new.

        Args:
            pem: The lists.
            site: The URI of the device's site; empty: any.
            run: Runs the write.

        Raises:
            InvalidCertificateError: The lists are for another site, or the fleet's authority did not sign them.
            SecretUnusable: The lists apply, but cannot be stored; the next call tries again.
        """
        if pem.decode(errors="replace") != self.pem:
            self._add(self._verified(pem, site))
        if not self._unsaved:
            return False
        run(partial(write_file, self._path, msgspec.json.encode(self._stored), secret=True))
        self._unsaved = False
        return True

    def are_covered_by(self, pem: bytes) -> bool:
        """Return whether the lists in `pem` contain all revocations that this device would forward."""
        if pem.decode(errors="replace") == self.pem:
            return True
        with suppress(InvalidCertificateError):
            received, known_lists = self._verified(pem, ""), self._current_lists()
            serials = _union(received)
            return received[0].number >= self.number and all(
                crl.serials <= serials for crl in known_lists
            )
        return not self.pem

    def _add(self, new: list[_RevocationList]) -> None:
        number, new_serials = max(crl.number for crl in new), _union(new)
        if number <= self.number and new_serials <= self.serials:
            return
        lists = list[_RevocationList]()
        for crl in sorted([*self._current_lists(), *new], key=_order, reverse=True):
            if not lists or not crl.serials <= _union(lists):
                lists.append(crl)
        while len(lists) > 1 and sum(len(crl.pem) for crl in lists) > LISTS_BYTES_MAX:
            lists.pop()
        self.serials = RevokedSerials(self.serials | new_serials)
        pem = "".join(crl.pem for crl in lists)
        serials = sorted(f"{serial:x}" for serial in self.serials)
        self._stored = _RevocationsFile(lists[0].number, serials, pem)
        self._unsaved, self._times = True, None

    def _current_lists(self) -> list[_RevocationList]:
        return self._verified(self.pem.encode(), "") if self.pem else []

    def _verified(self, pem: bytes, site: str) -> list[_RevocationList]:
        from flockmq_broker.security.identity.certificates import read_revocation_list  # noqa: PLC0415 - saves many commands 12 MB

        authority = read_authority(self._directory / AUTHORITY_FILE)
        lists, problem = (
            list[_RevocationList](),
            InvalidCertificateError("it contains no revocation list"),
        )
        for list_pem in split_lists(pem):
            try:
                number, serials = read_revocation_list(list_pem, authority, site)
                lists.append(_RevocationList(number, list_pem.decode(), serials))
            except InvalidCertificateError as error:
                problem = error
        if not lists:
            raise problem
        return lists


def _order(crl: _RevocationList) -> tuple[int, list[int]]:
    return crl.number, sorted(crl.serials)


def _union(lists: Iterable[_RevocationList]) -> frozenset[int]:
    return frozenset().union(*(crl.serials for crl in lists))


def _read(path: Path) -> _RevocationsFile:
    """Read the stored revocations; empty if there is no file."""
    try:
        return msgspec.json.decode(decode_text(path.read_bytes(), path.name), type=_RevocationsFile)
    except FileNotFoundError:
        return _RevocationsFile()
    except OSError as error:
        raise IdentityUnusable(
            f"{path} cannot be read: {error.strerror}; run this as the user who owns the identity folder"
        ) from None
    except ValueError as error:
        raise IdentityUnusable(
            f"{path} cannot be read: {error}; remove it, and the device receives it again from the fleet"
        ) from None

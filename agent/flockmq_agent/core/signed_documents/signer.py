"""Signs what operators publish, versions of models and settings alike, and finds its place among those before.

A new document gets a counter above all that devices know, and names the one that it replaces. If another operator was
faster, the one who has lost is told. `selection.py` has the rules by which devices take it.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Final

import msgspec

from flockmq_agent.core.signed_documents.history import PastVersion
from flockmq_agent.core.signed_documents.kinds import in_words, key_of, kind_of
from flockmq_agent.core.signed_documents.selection import read_document
from flockmq_broker.base.runtime.wall_clock import wall_ms
from flockmq_broker.security.acl.permissions import needs_signature
from flockmq_broker.security.identity.certificates import read_revocation_list
from flockmq_broker.security.identity.folder import AUTHORITY_FILE
from flockmq_broker.security.identity.limits import DAY_MS
from flockmq_broker.security.identity.member import CertificateInvalid
from flockmq_broker.security.identity.pem import read_authority
from flockmq_broker.security.identity.revocations import split_lists
from flockmq_broker.security.identity.revoked import Revoked
from flockmq_broker.security.signing.model_envelope import SignatureInvalid, write_envelope
from flockmq_broker.security.signing.model_key import ModelKey
from flockmq_broker.security.signing.model_trust import ModelTrust
from flockmq_broker.security.trust import Trust
from flockmq_broker.services.credentials import pem_in, system_moment
from flockmq_broker.topics.contract import classify, parse

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping
    from pathlib import Path

    from flockmq_agent.core.signed_documents.selection import Document

__all__ = ["SIGNED_TOPICS", "Signer", "trust_of"]

SIGNED_TOPICS: Final = (
    "flock/v1/+/setting/+",
    "flock/v1/+/device-setting/+/+",
    "flock/v1/+/model/+",
)
"""What operators' keys have signed: devices that know a newer key refuse the older one for all of it."""


class _Known(msgspec.Struct):
    history: list[PastVersion]


def trust_of(identity: Path | None, retained: Mapping[str, bytes]) -> ModelTrust | None:
    """Return what verifies documents for a member of the fleet, with the revocations among some retained values.

    Raises:
        IdentityUnusable: It is no identity folder.
    """
    if identity is None:
        return None
    fleet = Trust(identity, system_moment).identity.fleet
    authority, serials = read_authority(identity / AUTHORITY_FILE), set[int]()
    for payload in {each for at, each in retained.items() if classify(at).name == "revocation"}:
        with suppress(CertificateInvalid):
            for pem in split_lists(pem_in(payload)):
                serials |= read_revocation_list(pem, authority)[1]
    revoked = Revoked(serials)
    return ModelTrust(fleet, authority, lambda: revoked)


class Signer:
    """An operator who is about to publish.

    Args:
        identity: The operator's identity folder; None: nothing is signed or verified.
        retained: What a device or the broker between sites has on SIGNED_TOPICS, and a device on its `report_topic`.

    Raises:
        IdentityUnusable: It is no identity folder.
    """

    def __init__(self, identity: Path | None, retained: Mapping[str, bytes]) -> None:
        self.identity = identity
        self._retained = retained
        self._trust = trust_of(identity, retained)
        self._key: ModelKey | None = None

    def read(self, topic: str, payload: bytes) -> Document | None:
        """Return a document; None if no operator has signed it for this topic, or one who is revoked."""
        with suppress(SignatureInvalid):
            return read_document(self._trust, topic, payload)
        return None

    def current(self, topic: str) -> Document | None:
        """Return the document that is published now, if there is one."""
        return self.read(topic, self._retained.get(topic, b""))

    def replaces(self, topic: str) -> str:
        """Return the digest of that document; empty without one."""
        current = self.current(topic)
        return "" if current is None else current.version.sha256

    def counter(self, topic: str, payload: bytes) -> int:
        """Return the counter of a document; 0 if `read` finds none."""
        document = self.read(topic, payload)
        return 0 if document is None else document.version.counter

    def highest_counter(self, topic: str) -> int:
        """Return the counter that the next document must exceed.

        What a revoked operator has signed is on no topic any more, and has replaced what others signed before. So what
        a device remembers counts, too. Honest counters stay below the microseconds since 1970; a thief's may leave no
        room above it.
        """
        report = self._retained.get(kind_of(topic).report_topic, b"{}")
        known: dict[str, list[PastVersion] | _Known] = {}
        with suppress(ValueError, RecursionError):  # msgspec's errors are ValueErrors
            known = msgspec.json.decode(report, type=dict[str, list[PastVersion] | _Known])
        past = known.get(key_of(topic), [])
        history = past.history if isinstance(past, _Known) else past
        honest = [each.counter for each in history if each.counter < (wall_ms() + DAY_MS) * 1_000]
        return max([self.counter(topic, self._retained.get(topic, b"")), *honest])

    def check_after(self, topic: str, after: int | None, counter_within: int = 0) -> None:
        """Refuse to publish if somebody else has done so since the operator looked.

        Args:
            topic: Where the operator wants to publish.
            after: The counter that the operator expects; None: any.
            counter_within: The counter that a site reports, for an operator at the broker where sites meet.

        Raises:
            AgentError: It has another counter.
        """
        kind, current = kind_of(topic), self.current(topic)
        counter = max(0 if current is None else current.version.counter, counter_within)
        if after in {None, counter}:
            return
        found = "there is none"
        if current is not None and current.version.counter == counter:
            found = _worded(kind.is_current, topic, current)
        elif counter:
            found = f"a {kind.noun} published within the site has {counter}"
        raise kind.error(
            f"--after {after}: that is not the current counter of {in_words(key_of(topic))}, since {found}; `flockmq "
            f"{kind.name} history` shows who published it"
        )

    def sign(self, topic: str, data: bytes, now_ms: int) -> bytes:
        """Return the payload to publish. If devices would refuse the operator's key, it gets a new one.

        Raises:
            IdentityUnusable: The identity is not an operator's, or its certificate has expired.
            SecretUnusable: Other users may read a key, or it cannot be written.
        """
        if self.identity is None:
            return write_envelope(data)
        if self._key is None:
            self._key = ModelKey(self.identity, now_ms)
            for other, payload in self._retained.items():
                if needs_signature(other) and self.read(other, payload) is not None:
                    self._key.supersede(other, payload)
        return self._key.sign(data, classify(topic).name)

    def check_rivals(self, topic: str, payload: bytes, others: Iterable[bytes]) -> None:
        """Check that a published document counts, unless it was replaced by somebody who knew it.

        Args:
            topic: Where it was published.
            payload: What was published.
            others: What else was seen on the topic.

        Raises:
            AgentError: Another operator has published at the same time, and devices take that.
        """
        own = read_document(None, topic, payload).version
        rivals = [each for each in (self.read(topic, other) for other in others) if each]
        winner = max(rivals, key=lambda each: each.version.order, default=None)
        was_known = any(each.version.replaces == own.sha256 for each in rivals)
        if winner is not None and winner.version.order > own.order and not was_known:
            kind = kind_of(topic)
            raise kind.error(_worded(kind.has_won, topic, winner))


def _worded(text: str, topic: str, document: Document) -> str:
    """Fill in a text of a `Kind`."""
    return text.format(
        about=in_words(key_of(topic)),
        version=document.version.version,
        counter=document.version.counter,
        site=parse(topic)["site"],
        by=document.signer,
    )

"""Signs an operator's current documents again when that operator publishes with a new key.

A device that has seen the new key refuses each document of an earlier key that it has not accepted before, since a
thief could have backdated it. So a device that was off, or is new, needs the current documents under the new key. They
keep their bytes, and thereby their counter and digest. They start no rollout, and they beat no concurrent change.

The mesh also retains what a replaced key signs later, and that must not get the new signature. So a document is signed
again only if the identity folder has it, or if the connected device has accepted it under a key that was still valid.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Final

import msgspec

from flockmq_agent.core.signed_documents.kinds import MODEL, SETTING, format_key, key_of, kind_of
from flockmq_agent.core.signed_documents.own_documents import (
    last_published,
    remember_setting,
    setting_topics,
)
from flockmq_broker.api.runtime import get_logger, wall_ms
from flockmq_broker.api.security import (
    KeyStatement,
    ManifestSignatureError,
    is_superseded,
    read_envelope,
)
from flockmq_broker.api.topics import COUNTER_MAX, parse

if TYPE_CHECKING:
    from collections.abc import Collection, Iterator, Mapping
    from pathlib import Path

    from flockmq_agent.core.signed_documents.selection import Document
    from flockmq_agent.core.signed_documents.signer import Signer
    from flockmq_broker.api.security import ModelKey

NAMES_SHOWN: Final = 10

logger = get_logger(__name__)


async def sign_again(signer: Signer, published: Collection[str]) -> list[tuple[str, bytes]]:
    """Return the topics and payloads to publish together with an operator's new documents.

    Args:
        signer: The operator, who has signed the new documents.
        published: The topics of the new documents. The result has the other topics of their sites.
    """
    if signer.identity is None or signer.key is None:
        return []
    payloads = await asyncio.to_thread(_sign_again, signer, signer.identity, signer.key, published)
    if names := [*dict.fromkeys(format_key(key_of(topic)) for topic in payloads)]:
        shown = ", ".join(names[:NAMES_SHOWN]) + " and others" * (len(names) > NAMES_SHOWN)
        logger.warning("signing again with the new key of %s: %s", signer.key.operator, shown)
    return [*payloads.items()]


def is_signed_again(earlier: bytes, payload: bytes) -> bool:
    """Return whether a verified payload has the same document as an earlier one, under a newer key."""
    try:
        old, new = read_envelope(earlier), read_envelope(payload)
    except ManifestSignatureError:  # the topic has no value
        return False
    if not old.keys:  # it is from before the device joined a fleet
        return False
    old_key, new_key = (
        msgspec.json.decode(each.keys[-1].statement, type=KeyStatement) for each in (old, new)
    )
    return old.manifest == new.manifest and old_key.number < new_key.number


def _sign_again(
    signer: Signer, identity: Path, key: ModelKey, published: Collection[str]
) -> dict[str, bytes]:
    by_site: dict[str, dict[str, Document]] = {parse(topic)["site"]: {} for topic in published}
    for topic, document in signer.documents().items():
        by_site.get(parse(topic)["site"], {})[topic] = document
    documents: dict[str, Document] = {}
    for site, retained in by_site.items():
        documents.update(_genuine(signer, identity, key, retained))
        documents.update(_missed(signer, identity, key, site))
    payloads = {}
    for topic, document in documents.items():
        if topic not in published and (payload := _with_new_signature(signer, topic, document)):
            payloads[topic] = payload
            if kind_of(topic) is SETTING:  # so that the next command finishes an interrupted one
                remember_setting(identity, topic, payload)
    return payloads


def _genuine(
    signer: Signer, identity: Path, key: ModelKey, retained: Mapping[str, Document]
) -> Iterator[tuple[str, Document]]:
    """Yield the operator's genuine documents that a site retains under an earlier key."""
    chains = {
        topic: (document, document.signature.keys)
        for topic, document in retained.items()
        if document.signature is not None and document.signature.operator == key.operator
    }
    used_keys = {chain[-1] for _, chain in chains.values()}
    device_key = signer.newest_key_at_device(key.operator)
    for topic, (document, chain) in chains.items():
        if chain[-1] == key.chain[-1] or signer.missed(topic) is not None:
            continue
        own = last_published(identity, topic)
        is_own = own is not None and own.version.sha256 == document.version.sha256
        is_valid_at_device = device_key is not None and not is_superseded(chain, *device_key)
        # The device has seen the new key if a version was uploaded.
        was_valid = not any(is_superseded(chain, *used) for used in used_keys)
        if is_own or is_valid_at_device or (was_valid and signer.is_accepted(topic, document)):
            yield topic, document


def _missed(
    signer: Signer, identity: Path, key: ModelKey, site: str
) -> Iterator[tuple[str, Document]]:
    """Yield the folder's settings that the device lacks, as in a partition, and that are older than the key."""
    for topic in setting_topics(identity, site):
        document = signer.missed(topic)
        if document is not None and document.version.made_ms < key.number:
            yield topic, document


def _with_new_signature(signer: Signer, topic: str, document: Document) -> bytes:
    """Sign a document again; return no payload if that is impossible.

    A renewed certificate is not valid for the date of an older document, but the document's own certificate is, and it
    has the same key. The identity folder keeps no certificates of documents, and a reissued one has another key. In
    these cases a setting gets a successor with the same value. A version does not, since devices would repeat a rollout
    that has failed.
    """
    now_ms, version = wall_ms(), document.version
    envelope = read_envelope(signer.sign(topic, document.data, now_ms))
    for certificate in envelope.certificate, read_envelope(document.payload).certificate:
        payload = msgspec.json.encode(msgspec.structs.replace(envelope, certificate=certificate))
        if signer.read(topic, payload) is not None:
            return payload
    if kind_of(topic) is MODEL or version.counter == COUNTER_MAX:
        return b""
    fields = msgspec.json.decode(document.data, type=dict[str, msgspec.Raw])
    changes = {"counter": version.counter + 1, "made_ms": now_ms, "replaces": version.sha256}
    return signer.sign(topic, msgspec.json.encode({**fields, **changes}), now_ms)

"""Publishes a version to several sites at the broker where they meet.

The files are put there once, as retained parts, and a signed manifest for each site. Gateways fetch what their site
lacks (`flockmq_agent/fleet/sites/gateway/model_rollout.py`), also those that are away now. A list of the files of each
model is retained beside them, so that the next version can delete what no site needs any more. It is written first, so
a file in it need not be there as a whole: parts are put there and deleted in order, so the first and the last one stand
for all.

Several operators may publish at once, and any of them may stall or be killed. Three rules keep the files of the version
that wins:

- The list names the counter of its writer, and whoever begins later exceeds that. So the files that the latter deletes
  are of no version that can still win.
- Whoever has heard another operator write the list deletes nothing, and leaves that to the next command.
- After the manifests, the files are checked again: one that was there before may have been deleted meanwhile.

MQTT has no condition for a deletion. So one may be late by a whole command, which publishes the old file again. The
command that has deleted it then fails, and names that version.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import TYPE_CHECKING, Annotated, Final

import msgspec
from msgspec import Meta

from flockmq_agent.contract.errors import ModelUnusable
from flockmq_agent.core.signed_documents.backbone import meet_sites, retain, save
from flockmq_agent.core.signed_documents.kinds import MODEL
from flockmq_agent.core.signed_documents.retained import FleetSnapshot
from flockmq_agent.inference.models.limits import CHUNKS_MAX
from flockmq_agent.inference.models.manifest import ManifestInvalid, read_manifest
from flockmq_agent.inference.models.publishing.history import remember
from flockmq_agent.inference.models.publishing.signing import (
    Published,
    sign_version,
)
from flockmq_broker.topics.contract import classify
from flockmq_broker.topics.topic_names import model_topic

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence

    from flockmq_agent.core.signed_documents.access import Connection, FleetAccess
    from flockmq_agent.core.signed_documents.backbone import Sites
    from flockmq_agent.inference.models.content import Content
    from flockmq_agent.inference.models.manifest import Draft, Manifest
    from flockmq_agent.inference.models.packages.package import Package

__all__ = ["FILES_PREFIX", "publish_to_sites"]

FILES_PREFIX: Final = "flock/v1/all/file/"
"""Below it: the digest of a file, and the number of a part."""
_LISTS: Final = "flock/v1/all/files/"
"""Below it, for each model: which files are there."""


class _Listed(msgspec.Struct):
    """The files of a model at the backbone: number of parts by digest."""

    files: dict[str, Annotated[int, Meta(ge=1, le=CHUNKS_MAX)]] = {}
    counter: int = 0
    """That of the newest version that is published, or about to be. Releases up to 0.3.0 leave it out."""


class _Summary(msgspec.Struct):
    """What counts here of a site's summary."""

    counters: dict[str, int] = {}


async def publish_to_sites(
    access: FleetAccess,
    package: Package,
    draft: Draft,
    sites: Sequence[str],
    days: float,
    after: int | None = None,
) -> list[Published]:
    """Publish a version.

    Args:
        access: Connects to the broker, as an operator.
        package: The files.
        draft: The version.
        sites: Their names; `all` means every site that has written a summary.
        days: For how long devices may adopt the version.
        after: Publish only if this is the current counter at each of the sites; None: whatever is current.

    Raises:
        ModelUnusable: It is not, or another operator has published at the same time.
        IdentityUnusable: There is no identity, or it is not an operator's.
        NoDevice: No such site is known at this broker.
    """
    async with meet_sites(access, MODEL, sites, f"{_LISTS}+") as at:
        topics = {site: model_topic(site=site, name=draft.name) for site in at.chosen}
        for site, topic in topics.items():
            at.signer.check_after(topic, after, _counter_within(site, at.retained, draft.name))
        listed = _listed(at.retained.get(f"{_LISTS}{draft.name}", b""))
        counter = at.next_counter(topics.values(), listed.counter)
        signed = {
            topic: sign_version(draft, FleetSnapshot(site, "", {}), at.signer, days, counter)
            for site, topic in topics.items()
        }
        manifest = next(iter(signed.values())).manifest
        await _put_files(at, package, manifest)
        assert access.identity is not None, "sites accept nobody without one"
        for each in signed.values():
            await asyncio.to_thread(
                remember, access.identity, each.manifest, each.data, package.folder
            )
        values = {topic: each.payload for topic, each in signed.items()}
        await at.publish(values)
        if await _put_files(at, package, manifest):
            await save(at.client)
        at.check_rivals(values)
        if at.are_all:
            await _delete_other_files(at, manifest)
    return [Published(draft.name, site, draft.version, counter) for site in topics]


def _counter_within(site: str, retained: Mapping[str, bytes], name: str) -> int:
    """Return the counter of a model's version as the site reports it; 0 without one."""
    try:
        summary = msgspec.json.decode(retained[f"flock/v1/{site}/summary"], type=_Summary)
    except ValueError:  # the broker's word is not checked
        return 0
    return summary.counters.get(name, 0)


def _listed(payload: bytes) -> _Listed:
    try:
        return msgspec.json.decode(payload, type=_Listed)
    except ValueError:  # there is none
        return _Listed()


async def _list(client: Connection, topic: str, listed: _Listed) -> None:
    """Note which files of a model are at the broker."""
    await client.publish(topic, msgspec.json.encode(listed), retained=True)


def _counters_heard(at: Sites, manifest: Manifest) -> set[int]:
    """Return the counter of a version, and those of all who have written its model's list since."""
    lists = map(_listed, at.heard[f"{_LISTS}{manifest.name}"])
    return {manifest.counter, *(each.counter for each in lists)}


def _part_topic(sha256: str, index: int) -> str:
    return f"{FILES_PREFIX}{sha256}/{index}"


def _ends(content: Content) -> set[str]:
    """Return the topics of the first and the last part of a file."""
    return {_part_topic(content.sha256, index) for index in (0, content.count - 1)}


async def _put_files(at: Sites, package: Package, manifest: Manifest) -> bool:
    """List the files of a version, and put those at the broker that it lacks in part. Returns whether it lacked any."""
    topic, contents = f"{_LISTS}{manifest.name}", {each.sha256: each for each in manifest.contents}
    listed = _listed((await at.read(f"{_LISTS}+")).get(topic, b""))
    files = listed.files | {sha256: content.count for sha256, content in contents.items()}
    new = _Listed(files, max(_counters_heard(at, manifest)))
    if new != listed:
        await _list(at.client, topic, new)
    there = await at.read(*(end for content in contents.values() for end in sorted(_ends(content))))
    missing = [each for each in contents.values() if not all(map(there.get, _ends(each)))]
    for content in missing:
        data = await asyncio.to_thread(package.read_content, content.sha256)
        for index, start in enumerate(range(0, len(data), content.chunk_bytes)):
            part = data[start : start + content.chunk_bytes]
            await at.client.publish(_part_topic(content.sha256, index), part, retained=True)
    return bool(missing)


async def _delete_other_files(at: Sites, manifest: Manifest) -> None:
    """Delete the files of a model that neither this version nor another model has.

    Raises:
        ModelUnusable: A version that was published meanwhile has one of them.
    """
    topic = f"{_LISTS}{manifest.name}"
    found = await at.read(f"{_LISTS}+")
    if _counters_heard(at, manifest) != {manifest.counter}:
        return
    files = _listed(found.pop(topic, b"")).files
    own = {content.sha256: content.count for content in manifest.contents}
    others = (_listed(each).files for name, each in found.items() if name.startswith(_LISTS))
    unused = sorted(set(files).difference(own, *others))
    parts = [_part_topic(each, index) for each in unused for index in reversed(range(files[each]))]
    await retain(at.client, [(part, b"") for part in parts])
    found = await at.read()
    if topic not in found and files != own:
        await _list(at.client, topic, _Listed(own, manifest.counter))
    for other in _versions_in(at, found):
        has_lost = other.name == manifest.name and other.counter <= manifest.counter
        if not has_lost and any(content.sha256 in unused for content in other.contents):
            raise ModelUnusable(
                f"another operator has published version {other.version} of {other.name} meanwhile, and this command "
                "may have deleted a file of it; publish that version again"
            )


def _versions_in(at: Sites, values: Mapping[str, bytes]) -> Iterator[Manifest]:
    """Yield the manifests that operators have signed."""
    for topic, payload in values.items():
        if classify(topic).name == "model" and (document := at.signer.read(topic, payload)):
            with suppress(ManifestInvalid):
                yield read_manifest(document.data)

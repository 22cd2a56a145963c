"""Publishes a model version to several sites through the backbone, the MQTT broker that connects them.

The files are stored at the backbone once, as retained chunks, with a signed manifest for each site. Gateways fetch the
files that their site lacks (`features/sites/gateway/model_rollout.py`), including gateways that are offline
now. A file list for each model is retained too, so that the next version can garbage-collect files that no site needs
any more. The list is written first, so a listed file may be incomplete. Chunks are written and deleted in order, so a
file is complete if its first and last chunks exist.

Several operators may publish concurrently, and any of them may stall or be killed. Three rules preserve the files of
the winning version:

- The list carries its writer's counter, and an operator who starts later exceeds that counter. So the files that the
  later operator deletes belong to no version that can still win.
- An operator who has seen another operator write the list deletes nothing, and leaves that to the next command.
- After the manifests are published, the files are checked again, because an existing file may have been deleted
  meanwhile.

MQTT has no conditional delete. So a deletion may be delayed past a whole other command that republishes the old file.
The command that deleted the file then fails, and names the affected version.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import TYPE_CHECKING, Annotated, Final

import msgspec
from msgspec import Meta

from flockmq.models.publishing.history import remember
from flockmq.models.publishing.lineage import summary_of
from flockmq.models.publishing.signing import (
    PublishResult,
    sign_package,
)
from flockmq_agent.contract.errors import ModelUnusable
from flockmq_agent.core.signed_documents.backbone import open_backbone_session, save
from flockmq_agent.core.signed_documents.kinds import MODEL
from flockmq_agent.core.signed_documents.retained import FleetSnapshot, retain
from flockmq_agent.models.limits import CHUNKS_MAX
from flockmq_agent.models.manifest import InvalidManifestError, read_manifest
from flockmq_broker.api.topics import classify, model_topic

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence

    from flockmq_agent.core.signed_documents.access import Connection, FleetAccess
    from flockmq_agent.core.signed_documents.backbone import BackboneSession
    from flockmq_agent.models.file_digests import FileDigests
    from flockmq_agent.models.manifest import Draft, Manifest
    from flockmq_agent.models.packages.package import Package

FILES_PREFIX: Final = "flock/v1/all/file/"
"""Topic prefix of file chunks, followed by the file's digest and the chunk index."""
_LISTS: Final = "flock/v1/all/files/"
"""Topic prefix of the file lists, followed by the model's name."""


class _FileList(msgspec.Struct):
    """The list of a model's files at the backbone: the number of chunks, by digest."""

    files: dict[str, Annotated[int, Meta(ge=1, le=CHUNKS_MAX)]] = {}
    counter: int = 0
    """The counter of the newest version that is published, or about to be."""


async def publish_to_sites(
    access: FleetAccess,
    package: Package,
    draft: Draft,
    sites: Sequence[str],
    days: float,
    after: int | None = None,
    *,
    options: Mapping[str, float] | None = None,
    replace_cases: bool = False,
) -> list[PublishResult]:
    """Publish a version to several sites.

    Args:
        access: Connects to the backbone, as an operator.
        package: The files.
        draft: The version.
        sites: The target sites; `all` means every site that has published a summary.
        days: For how long devices may adopt the version.
        after: Precondition: the counter that must be current at each of the sites; None accepts any.
        options: Rollout settings that replace those of the version.
        replace_cases: Whether the version's own cases replace all earlier ones.

    Raises:
        ModelUnusable: The current counter is not `after`, or another operator has published concurrently.
        IdentityUnusable: There is no identity, or it is not an operator's.
        NoDevice: No such site is known at this broker.
    """
    async with open_backbone_session(access, MODEL, sites, f"{_LISTS}+") as session:
        topics = {site: model_topic(site=site, name=draft.name) for site in session.chosen}
        for site, topic in topics.items():
            session.signer.check_after(
                topic, after, summary_of(site, session.retained).counters.get(draft.name, 0)
            )
        listed = _listed(session.retained.get(f"{_LISTS}{draft.name}", b""))
        counter = session.next_counter(topics.values(), listed.counter)
        signed = {
            topic: sign_package(
                draft,
                package,
                options or {},
                FleetSnapshot(site, "", session.retained),
                session.signer,
                days,
                counter,
                replace_cases=replace_cases,
            )
            for site, topic in topics.items()
        }
        manifest = next(iter(signed.values())).manifest
        await _put_files(session, package, manifest)
        assert access.identity is not None, "sites accept nobody without one"
        for document in signed.values():
            await asyncio.to_thread(
                remember, access.identity, document.manifest, document.data, package.folder
            )
        values = {topic: document.payload for topic, document in signed.items()}
        await session.publish(values)
        if await _put_files(session, package, manifest):
            await save(session.client)
        session.check_conflicts(values)
        if session.targets_all_sites:
            await _delete_other_files(session, manifest)
    return [PublishResult(draft.name, site, draft.version, counter) for site in topics]


def _listed(payload: bytes) -> _FileList:
    try:
        return msgspec.json.decode(payload, type=_FileList)
    except ValueError:  # there is no valid list
        return _FileList()


async def _list(client: Connection, topic: str, listed: _FileList) -> None:
    """Publish the list of a model's files at the backbone."""
    await client.publish(topic, msgspec.json.encode(listed), retained=True)


def _counters_observed(session: BackboneSession, manifest: Manifest) -> set[int]:
    """Return a version's counter, and the counters of all file lists written during this session."""
    lists = map(_listed, session.observed[f"{_LISTS}{manifest.name}"])
    return {manifest.counter, *(file_list.counter for file_list in lists)}


def _chunk_topic(sha256: str, index: int) -> str:
    return f"{FILES_PREFIX}{sha256}/{index}"


def _ends(content: FileDigests) -> set[str]:
    """Return the topics of the first and the last chunk of a file."""
    return {_chunk_topic(content.sha256, index) for index in (0, content.count - 1)}


async def _put_files(session: BackboneSession, package: Package, manifest: Manifest) -> bool:
    """Add a version's files to the list, and upload any that are incomplete. Return whether there were any."""
    topic, contents = (
        f"{_LISTS}{manifest.name}",
        {content.sha256: content for content in manifest.contents},
    )
    listed = _listed((await session.read(f"{_LISTS}+")).get(topic, b""))
    files = listed.files | {sha256: content.count for sha256, content in contents.items()}
    new = _FileList(files, max(_counters_observed(session, manifest)))
    if new != listed:
        await _list(session.client, topic, new)
    there = await session.read(
        *(end for content in contents.values() for end in sorted(_ends(content)))
    )
    missing = [content for content in contents.values() if not all(map(there.get, _ends(content)))]
    for content in missing:
        data = await asyncio.to_thread(package.read_content, content.sha256)
        for index, start in enumerate(range(0, len(data), content.chunk_bytes)):
            part = data[start : start + content.chunk_bytes]
            await session.client.publish(_chunk_topic(content.sha256, index), part, retained=True)
    return bool(missing)


async def _delete_other_files(session: BackboneSession, manifest: Manifest) -> None:
    """Garbage-collect a model's files that neither this version nor another model uses.

    Raises:
        ModelUnusable: A version that was published meanwhile uses one of the deleted files.
    """
    topic = f"{_LISTS}{manifest.name}"
    retained = await session.read(f"{_LISTS}+")
    if _counters_observed(session, manifest) != {manifest.counter}:
        return
    files = _listed(retained.pop(topic, b"")).files
    own = {content.sha256: content.count for content in manifest.contents}
    others = (
        _listed(payload).files for name, payload in retained.items() if name.startswith(_LISTS)
    )
    unused = sorted(set(files).difference(own, *others))
    parts = [
        _chunk_topic(digest, index) for digest in unused for index in reversed(range(files[digest]))
    ]
    await retain(session.client, [(part, b"") for part in parts])
    retained = await session.read()
    if topic not in retained and files != own:
        await _list(session.client, topic, _FileList(own, manifest.counter))
    for other in _versions_in(session, retained):
        has_lost = other.name == manifest.name and other.counter <= manifest.counter
        if not has_lost and any(content.sha256 in unused for content in other.contents):
            raise ModelUnusable(
                f"another operator has published version {other.version} of {other.name} meanwhile, and this command "
                "may have deleted a file of it; publish that version again"
            )


def _versions_in(session: BackboneSession, values: Mapping[str, bytes]) -> Iterator[Manifest]:
    """Yield the manifests that operators have signed."""
    for topic, payload in values.items():
        if classify(topic).name == "model" and (document := session.signer.read(topic, payload)):
            with suppress(InvalidManifestError):
                yield read_manifest(document.data)

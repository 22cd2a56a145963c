"""Publishes a version to several sites at the broker where they meet.

The files are put there once, as retained parts, and a signed manifest for each site. Gateways fetch what their site
lacks (`agent/sites/rollout.py`), also those that are away now. A list of the files of each model is retained beside
them, so that the next version can delete what no site needs any more. It is written first, so a file in it need not be
there as a whole: the parts are put there in order, and deleted from the last one on, so the last one stands for all.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Annotated, Final

import msgspec
from msgspec import Meta

from flockmq.agent.models.limits import CHUNKS_MAX
from flockmq.agent.models.publishing.history import remember
from flockmq.agent.models.publishing.signing import (
    Published,
    sign_version,
)
from flockmq.agent.signed.backbone import meet_sites, retained_at_backbone
from flockmq.agent.signed.kinds import MODEL
from flockmq.agent.signed.retained import FleetSnapshot
from flockmq.broker.topic_names import model_topic

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from flockmq.agent.models.package.manifest import Draft
    from flockmq.agent.models.package.package import Package
    from flockmq.agent.signed.access import Connection, FleetAccess

__all__ = ["FILES_PREFIX", "publish_to_sites"]

FILES_PREFIX: Final = "flock/v1/all/file/"
"""Below it: the digest of a file, and the number of a part."""
_LISTS: Final = "flock/v1/all/files/"
"""Below it, for each model: which files are there."""


class _Listed(msgspec.Struct, omit_defaults=True):
    """The files of a model at the backbone: number of parts by digest."""

    files: dict[str, Annotated[int, Meta(ge=1, le=CHUNKS_MAX)]] = {}
    coming: list[str] = []
    """Those whose operator has not finished. That version may still win, so only the next one but one deletes them."""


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
        ModelUnusable: It is not.
        IdentityUnusable: There is no identity, or it is not an operator's.
        NoDevice: No such site is known at this broker.
    """
    async with meet_sites(access, MODEL, sites, f"{_LISTS}+") as at:
        client, retained = at.client, at.retained
        lists = {
            topic: _listed(each) for topic, each in retained.items() if topic.startswith(_LISTS)
        }
        listed = lists.pop(f"{_LISTS}{draft.name}", _Listed())
        before = listed.files
        topics = {site: model_topic(site=site, name=draft.name) for site in at.chosen}
        for site, topic in topics.items():
            at.signer.check_after(topic, after, _counter_within(site, retained, draft.name))
        counter = at.next_counter(topics.values())
        signed = {
            topic: sign_version(draft, FleetSnapshot(site, "", {}), at.signer, days, counter)
            for site, topic in topics.items()
        }
        contents = {each.sha256: each for each in next(iter(signed.values())).manifest.contents}
        now = {sha256: content.count for sha256, content in contents.items()}
        await _list(client, draft.name, _Listed(before | now, sorted({*now, *listed.coming})))
        for sha256 in await _incomplete(client, now):
            data = await asyncio.to_thread(package.read_content, sha256)
            await _put(client, sha256, data, contents[sha256].chunk_bytes)
        assert access.identity is not None, "sites accept nobody without one"
        for each in signed.values():
            await asyncio.to_thread(
                remember, access.identity, each.manifest, each.data, package.folder
            )
        await at.publish({topic: each.payload for topic, each in signed.items()})
        await _list(client, draft.name, _Listed(before | now))
        if at.are_all:
            left = {each: before[each] for each in listed.coming if each in before} | now
            for sha256 in set(before).difference(left, *(each.files for each in lists.values())):
                for index in reversed(range(before[sha256])):
                    await client.publish(f"{FILES_PREFIX}{sha256}/{index}", b"", retained=True)
            await _list(client, draft.name, _Listed(left))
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


async def _list(client: Connection, name: str, listed: _Listed) -> None:
    """Note which files of a model are at the broker."""
    await client.publish(f"{_LISTS}{name}", msgspec.json.encode(listed), retained=True)


async def _incomplete(client: Connection, files: Mapping[str, int]) -> list[str]:
    """Return the files, given as number of parts by digest, that are not at the broker as a whole."""
    last = {sha256: f"{FILES_PREFIX}{sha256}/{count - 1}" for sha256, count in files.items()}
    there = await retained_at_backbone(client, *last.values())
    return [sha256 for sha256, topic in last.items() if topic not in there]


async def _put(client: Connection, sha256: str, data: bytes, chunk_bytes: int) -> None:
    """Put a file at the broker, in parts."""
    for index, at in enumerate(range(0, len(data), chunk_bytes)):
        part = data[at : at + chunk_bytes]
        await client.publish(f"{FILES_PREFIX}{sha256}/{index}", part, retained=True)

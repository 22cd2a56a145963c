"""What a broker or another site cannot do to a site: fill its memory or network, or keep a gateway busy."""

import asyncio
import hashlib

import pytest

from flockmq.cli.commands.fleet.backbone.backbone import BackbonePublishCache
from flockmq.features.sites.gateway.importer import DELIVERY_BYTES_S, SiteImporter
from flockmq.features.sites.gateway.model_rollout import VersionImporter
from flockmq.features.sites.gateway.outbox import SiteMessage
from flockmq.features.sites.gateway.rate_limit import BUSY_MS_MAX, BYTES_MAX, IngressLimit
from flockmq.features.sites.messages import SubscriptionInterest
from flockmq.models.publishing.site_rollout import FILES_PREFIX
from flockmq_agent.models.file_digests import digests_of
from flockmq_broker.mesh.limits import MS
from flockmq_broker.security.identity.limits import DAY_MS

TOPIC = "flock/v1/south/count/s-1/c-"


@pytest.mark.parametrize("spent", [(BYTES_MAX, 0), (0, BUSY_MS_MAX * MS)])
def test_gateway_takes_in_a_bounded_amount_in_each_tick(spent):
    pace = IngressLimit()
    pace.count(*(each // 2 for each in spent))
    assert not pace.is_full
    pace.count(*spent)
    assert pace.is_full
    pace.tick()
    assert not pace.is_full


@pytest.mark.slow
def test_all_devices_together_get_a_bounded_amount():
    importer = SiteImporter("north", "n-1", "1")
    devices = [f"n-{number}" for number in range(50)]
    importer.update({name: SubscriptionInterest(("flock/v1/south/#",)) for name in devices}, 0)
    got = dict.fromkeys(devices, 0)
    for ms in range(0, 2_000, 10):
        importer.on_message(SiteMessage(f"{TOPIC}{ms}", bytes(50_000)), ms * MS)
        for device, messages in importer.take(ms * MS):
            got[device] += sum(message.size_bytes for message in messages)
            importer.on_delivery_result(device, ms * MS, arrived=True)
    assert sum(got.values()) < 3.2 * DELIVERY_BYTES_S  # the last message of each turn may exceed it
    assert min(got.values()) > 0.5 * max(got.values())


async def test_only_the_parts_of_a_file_are_kept_while_it_is_fetched():
    data = b"weights" * 100
    content = digests_of(data)

    async def story():
        rollout = VersionImporter(None, lambda *_: None)
        fetching = asyncio.ensure_future(rollout.fetch(content))
        await asyncio.sleep(0)
        topic = f"{FILES_PREFIX}{content.sha256}/"
        for index in ("1", "99999", "9" * 5_000, "-1", "x"):
            rollout.on_chunk(SiteMessage(f"{topic}{index}", b"more"))
        assert list(rollout._chunks[content.sha256]) == [0]
        rollout.on_chunk(SiteMessage(f"{topic}0", data))
        return await fetching

    assert hashlib.sha256(await story()).hexdigest() == content.sha256


async def test_file_is_fetched_for_a_version_while_the_one_before_still_waits_for_it():
    data = b"weights" * 100
    content = digests_of(data)
    part = SiteMessage(f"{FILES_PREFIX}{content.sha256}/0", data)

    def listen(_, start):
        if start:
            asyncio.get_running_loop().call_soon(rollout.on_chunk, part)

    rollout = VersionImporter(None, listen)
    assert await asyncio.gather(rollout.fetch(content), rollout.fetch(content)) == [data, data]


async def test_file_that_does_not_come_holds_up_no_other():
    gone, wanted = digests_of(b"gone"), digests_of(b"wanted")

    listening = []
    rollout = VersionImporter(None, lambda topic_filter, _: listening.append(topic_filter))
    waiting, fetching = (asyncio.create_task(rollout.fetch(each)) for each in (gone, wanted))
    await asyncio.sleep(0)
    assert len(listening) == 2
    rollout.on_chunk(SiteMessage(f"{FILES_PREFIX}{wanted.sha256}/0", b"wanted"))
    assert await fetching == b"wanted"
    assert not waiting.done()


def test_certificates_are_published_again_once_a_day_and_to_an_empty_broker():
    """Each site receives them, and pays for its connection."""
    published, values = BackbonePublishCache(), {"a": b"1", "b": b"1"}
    assert published.new_in(values, DAY_MS) == values
    published.add(values)
    values["b"] = b"2"
    assert published.new_in(values, DAY_MS + 3_600_000) == {"b": b"2"}
    assert published.new_in(values, DAY_MS + 3_600_000, is_empty=True) == values
    published.add(values)
    assert published.new_in(values, 2 * DAY_MS + 3_600_000) == values

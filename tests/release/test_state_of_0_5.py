"""Devices go on from the folders that release 0.5.0 left after `kill -9`.

`a`, `b` and `c` are the states of a site that was split twice, on virtual time. `state-r1` is that of a robot with a
floor, a rule, a command, and the model in `models`. `users` was imported from Mosquitto.
"""

import asyncio
import json
from contextlib import closing

import pytest

import flockmq
from bench.common.archives import unpack
from flockmq.features.rules.state_file import RuleStateFile
from flockmq.testing import until
from flockmq_agent.core.signed_documents.history import ManifestHistory
from flockmq_agent.models.manifest import read_manifest
from flockmq_broker.security.acl.topic_rules import Access
from flockmq_broker.security.users.passwords import matches
from flockmq_broker.security.users.users_file import read_users
from flockmq_broker.storage.store.state_store import Store
from tests.broker.optional.migration.site import Site
from tests.features.floor_tracker.devices import places
from tests.support.paths import DATA


@pytest.fixture
def folders(tmp_path):
    unpack((DATA / "release-0.5.0" / "folders.tar.gz").read_bytes(), tmp_path)
    return tmp_path


@pytest.mark.slow
@pytest.mark.virtual_time
@pytest.mark.parametrize("name", ["merged", "apart"])
async def test_two_sessions_of_a_client_give_each_unread_message_once(folders, name):
    """Each session has one message that was read, and one that waits. The release has merged those of `merged`."""
    await asyncio.sleep(60)  # until after the release was killed
    site = Site(folders)
    try:
        await site.boot("abc", 15)
        client = site.client(name)
        assert await client.connect("c")
        await asyncio.sleep(6)
        assert (sorted(client.got), site.holders(name)) == ([b"first", b"second"], ["c"])
    finally:
        await site.close()


def test_tallies_are_restored(folders):
    with closing(Store(folders / "b")) as store:
        tallies = store.boot().tallies
    assert [tallies[origin, 5].messages for origin in "abc"] == [4, 4, 0]


@pytest.mark.virtual_time
async def test_zone_and_remembered_object_are_on_the_map(folders):
    floor = {"frame": "hall", "zones": {"press": [[0, 0], [2, 0], [2, 2], [0, 2]]}}
    config = {"device": "r1", "state": str(folders / "state-r1"), "broker": {"port": 0}}
    async with flockmq.Device({**config, "floor": floor}) as device:
        await until(lambda: places(device) == [("pallet", 6, 3)], "the pallet")
        await until(lambda: "press" in device.world.floor("hall").zones, "the zone")


def test_alert_of_a_floor_rule_is_restored(folders):
    (value,), _ = RuleStateFile(folders / "state-r1").restore(0)
    assert (value.when, value.value, value.holds) == ("floor/hall/zones.press.person", 1, True)


def test_cases_of_the_running_version_are_read(folders):
    history = ManifestHistory(folders / "state-r1" / "manifests.json", lambda _: False)
    manifest = json.loads(history.good("gap"))["manifest"]
    (case,) = read_manifest(json.dumps(manifest).encode()).cases
    assert (case.name, case.expect[0].max) == ("a person at 0.5 m", 0.6)


def test_imported_password_and_acl_still_apply(folders):
    users = read_users(folders / "users")
    assert matches(b"window seat", users.users["anna"].stored)
    rules, topics = users.acl.rules_for("anna", "phone"), ("home/lamp", "home/safe", "home/anna/x")
    assert [rules.allow(Access.READ, topic) for topic in topics] == [True, False, True]
    assert [rules.allow(Access.WRITE, topic) for topic in topics] == [False, False, True]

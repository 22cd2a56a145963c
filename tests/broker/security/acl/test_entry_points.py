"""Every cell of the table in docs/features/access.md, tried at every door of a device."""

import pytest

from flockmq_broker.mqtt.properties import with_length
from flockmq_broker.mqtt.user_properties.alert import AlertMark
from flockmq_broker.security.acl.rights import RIGHTS, ClientKind, Right
from flockmq_broker.topics.contract import TABLE, classify
from tests.broker.security.acl.entry_points import WAYS, Doors

SITE = "flock/v1/town"
OWN = (
    "heartbeat/a", "status/a", "obstacle/a/x", "count/a/x", "hourly/a/x", "task/a/x", "model-status/a/x",
    "resources/a", "sensor/a/x", "inference/a/x", "link/a/b", "lesson/a/x", "bridge/a/x", "picture/a/x",
    "tracks/a/x", "floor/a/x",
)  # fmt: skip
NEEDED = {
    "home/lamp": Right.OTHER,
    f"{SITE}/sensor/A/x": Right.OTHER,  # no name of a device
    "local/lamp": Right.LOCAL,
    "local/flockmq/remove": Right.LOCAL,
    "local/flockmq/release": Right.LOCAL,
    "local/flockmq/release/b": Right.OPERATE,
    "local/flockmq/released": None,
    "local/flockmq/count/people/set": Right.LOCAL,
    "local/flockmq/set/tasks/add": Right.LOCAL,
    "local/flockmq/set/tasks": None,
    "local/flockmq/agents": None,
    "local/flockmq/catch-up": None,
    "local/flockmq/stop": None,
    "local/flockmq/floor/map/objects": None,
    **{f"{SITE}/{topic}": Right.OWN for topic in OWN},
    **{f"{SITE}/{topic.replace('/a', '/b', 1)}": None for topic in OWN},
    f"{SITE}/call/b/door/a/1": Right.CALLS,
    f"{SITE}/reply/b/a/1": Right.CALLS,
    f"{SITE}/chunk/b/a/1": Right.CALLS,
    f"{SITE}/call/a/door/b/1": None,
    f"{SITE}/call/b/elsewhere/a/1": None,
    f"{SITE}/call/b/flockmq-release/a/1": None,
    f"{SITE}/call/b/flockmq-operation/a/1": None,
    f"{SITE}/alert/gas/b/x": Right.ALERTS,
    f"{SITE}/landmark/1-x": Right.ALERTS,
    f"{SITE}/outdone-count/x/y/1": Right.ALERTS,
    f"{SITE}/unconfirmed-setting/1/x": Right.SIGNED,
    f"{SITE}/retired-certificate/x": Right.SIGNED,
    f"{SITE}/outdone/model/x": Right.ALERTS,
    f"{SITE}/model/x": Right.SIGNED,  # the device here checks no signatures
    f"{SITE}/setting/x": Right.SIGNED,
    f"{SITE}/device-setting/b/x": Right.SIGNED,
    f"{SITE}/certificate/b": Right.SIGNED,
    f"{SITE}/revocation/town": Right.SIGNED,
    f"{SITE}/fleet-key/town": Right.SIGNED,
    f"{SITE}/commands/a": Right.OTHER,
    f"{SITE}/wanted/a": Right.OTHER,
    "flock/v1/clients": None,
    "mesh/v1/a/b": None,
    "mesh/v1/a": None,
    "$SYS/broker/uptime": None,
    "$SYS/broker/connection/x/state": None,
}
"""The right that a client of device `a` needs for a topic; None: no client may publish there."""
MARK = with_length(AlertMark("gas-7", "a", "b", "x", "on", 0).encoded())


def test_every_class_of_topics_is_tried():
    assert {classify(topic).name for topic in NEEDED} == {row.name for row in TABLE}


@pytest.mark.long
@pytest.mark.parametrize(
    "way",
    [pytest.param(w, marks=[] if w.user == "eve" else pytest.mark.slow) for w in WAYS],
    ids=str,
)
@pytest.mark.event_loop("uvloop")
async def test_client_has_the_same_rights_at_every_door(tmp_path, quick_hashes, way):
    doors = Doors(tmp_path, secured=way.kind is not ClientKind.ALONE)
    rights = RIGHTS[way.kind]
    allowed = {topic for topic, needed in NEEDED.items() if needed in rights}

    async with doors.open():
        assert await doors.publish(way, NEEDED) == allowed
        assert await doors.publish_on_page(way, NEEDED) == allowed
        assert await doors.leave_wills(way, NEEDED) == allowed
        # Whoever may write alerts may also send what belongs to one.
        expected = {"home/lamp"} if Right.ALERTS in rights else set()
        assert await doors.publish(way, ["home/lamp"], MARK) == expected
        assert await doors.leave_wills(way, ["home/lamp"], MARK) == expected
        others = {Right.READ, Right.INFER, Right.MANAGE}
        assert await doors.rights_on_page(way) == others & rights

"""Rights on the topics below `local/flockmq/`."""

import pytest

from flockmq_agent.contract import local_topics
from flockmq_agent.contract.typed_readings import typed_reading
from flockmq_broker.api.topics import RELEASE_TOPIC, SCAN_TOPIC
from flockmq_broker.security.acl.permissions import right_for
from flockmq_broker.security.acl.topic_rules import Access, Acl

SCAN = SCAN_TOPIC


def may_write(acl, topic):
    return Acl(acl, "acl").rules_for(None, "c").allow(Access.WRITE, topic)


@pytest.mark.parametrize(
    "denied", [f"{SCAN}lidar", f"{SCAN}LiDAR", f"{SCAN}Lidar/#", "+/+/+/lidar"]
)
def test_denied_observer_is_denied_in_every_spelling(denied):
    acl = f"topic readwrite #\ntopic deny {denied}"
    names = "lidar", "Lidar", "lidar/", "/lidar", "_lidar ", "lídar", "Radar", "lidar/2"
    assert [name for name in names if may_write(acl, SCAN + name)] == ["Radar", "lidar/2"]


def test_spelling_that_alone_is_allowed_keeps_working():
    assert may_write(f"topic write {SCAN}Lidar", f"{SCAN}Lidar")


def test_clients_write_only_the_requests_among_the_local_topics():
    topics = [topic for name, topic in vars(local_topics).items() if name.endswith("_TOPIC")]
    topics += [RELEASE_TOPIC, SCAN]
    topics = [f"{each}x" if each.endswith("/") else each for each in topics]
    writable = {each.split("/")[2] for each in topics if right_for(each, "a")}
    assert writable == {"scan", "release", "remove", "teach", "explain", "motors"}


@pytest.mark.parametrize("denied", ["Tür", "Tu\u0308r"])
def test_denied_operation_is_denied_in_both_forms_of_unicode(denied):
    acl = f"topic readwrite #\ntopic deny local/flockmq/table/{denied}/#"
    names = "Tür", "Tu\u0308r", "Tor"
    assert [name for name in names if may_write(acl, f"local/flockmq/table/{name}/clear")] == [
        "Tor"
    ]


def test_reading_with_a_typed_name_needs_the_right_of_any_other():
    typed, plain = (right_for(f"flock/v1/home/sensor/a/{name}", "a") for name in ("Temp_1", "temp"))
    assert typed is plain


@pytest.mark.parametrize("access", [Access.READ, Access.WRITE])
@pytest.mark.parametrize(
    "line",
    [
        "topic deny flock/v1/home/sensor/a/Tür_1",
        "topic deny flock/v1/+/sensor/+/Tu\u0308r_1",
        "topic deny +/+/+/+/+/Tür_1/#",
        "pattern deny flock/v1/home/sensor/a/%c",
    ],
)
def test_denied_reading_is_denied_under_its_derived_id(line, access):
    rules = Acl(f"pattern readwrite #\n{line}", "acl").rules_for(None, "Tür_1")
    denied, other = (typed_reading(f"flock/v1/home/sensor/a/{name}") for name in ("Tür_1", "tür_1"))
    assert not rules.allow(access, denied.topic)
    assert not rules.may_read_some(denied.topic)
    assert rules.allow(access, other.topic)

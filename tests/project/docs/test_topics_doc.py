"""topics.md has the table of the code. The manual or the protocol says when each topic is sent, with a valid payload.

tests/project/docs/guide/test_first_robot.py compares the payloads with those of running devices.
"""

import json
import re

import msgspec
import pytest

from flockmq.device import Device
from flockmq.features.sites.messages import SubscriptionInterest
from flockmq.fleet import Fleet
from flockmq_agent.contract import limits
from flockmq_agent.contract.messages import CLASSES, decode
from flockmq_agent.world.kinds.registry import read_operation
from flockmq_broker.node.reservations import TopicReservation
from flockmq_broker.optional.bridge.election.announcements import GatewayAnnouncement
from flockmq_broker.topics.contract import TABLE, Lifetime, TopicClass
from tests.project.docs.pages import blocks, section, topic_heading, topic_page
from tests.support.paths import ROOT

ROWS = [row for row in TABLE if row.pattern.startswith("flock/")]
WITHOUT_EXAMPLE = {"picture", "chunk", "outdone", "unconfirmed-setting"}
"""Two are binary, and the others have the payload of another topic."""
FOR_DEVICES = {
    *("count", "outdone-count", "task", "lesson", "outdone", "unconfirmed-setting", "chunk"),
    *("bridge", "wanted", "certificate", "retired-certificate", "revocation", "fleet-key"),
}
"""Programs neither write nor read these, so the protocol describes them."""
OTHER_TYPES = {
    "bridge": GatewayAnnouncement,
    "commands": TopicReservation,
    "wanted": SubscriptionInterest,
}


def _row(row: TopicClass) -> list[str]:
    published = "any" if row.name == "local" else "as published"
    lifetime = row.lifetime_ms
    if not isinstance(lifetime, Lifetime):
        lifetime = f"{lifetime // 1000} s" if lifetime else ""
    return [
        row.pattern if row.name == "other" else f"`{row.pattern}`",
        published if row.qos is None else str(row.qos),
        published if row.retained is None else ("yes" if row.retained else "no"),
        row.route.value,
        row.priority.name.lower(),
        str(lifetime),
        row.written_by,
        row.merged_as,
    ]


def test_page_equals_the_table():
    lines = [line for line in section("topics.md", "Delivery").splitlines() if line.startswith("|")]
    cells = [[cell.strip() for cell in line.strip("|").split("|")] for line in lines]
    header = [
        "topic",
        "QoS",
        "retained",
        "route",
        "priority",
        "TTL",
        "written by",
        "merged as",
    ]
    assert cells[0] == header
    assert cells[2:] == [_row(row) for row in TABLE]


def test_opening_table_agrees_with_the_contract():
    opening = (ROOT / "topics.md").read_text().partition("\n## ")[0]
    rows = re.findall(r"\| `(\S+)` \| (\d) \| (\w+) \|", opening)
    assert len(rows) == 10
    contract = [_row(row)[:3] for row in TABLE]
    for topic, *delivery in rows:
        if not topic.startswith("table/"):  # records are plain retained messages
            assert [f"`flock/v1/{{site}}/{topic}`", *delivery] in contract


def test_lifetimes_are_whole_seconds():
    assert all(
        isinstance(row.lifetime_ms, Lifetime) or row.lifetime_ms % 1000 == 0 for row in TABLE
    )


@pytest.mark.parametrize("row", ROWS, ids=lambda row: row.name)
def test_topic_says_when_it_is_sent_and_has_a_valid_example(row):
    page = (
        "docs/developers/protocol/device-topics.md" if row.name in FOR_DEVICES else topic_page(row)
    )
    assert section(page, topic_heading(row)).lstrip().startswith("Sent ")
    if row.name in WITHOUT_EXAMPLE:
        return
    (example,) = blocks(page, topic_heading(row))
    fields = json.loads(example.text).keys()
    if row.name in OTHER_TYPES:
        message = msgspec.json.decode(example.text, type=OTHER_TYPES[row.name])
        assert fields <= set(message.__struct_fields__)
    elif row.name in CLASSES:
        message = decode(row.name, example.text.encode())
        assert row.name in {"sensor", "model"} or fields <= set(message.__struct_fields__)


def test_operations_have_the_payloads_methods_and_limits_that_the_page_names():
    text = section("topics.md", "Operations of agents")
    rows = re.findall(r"(?m)^\| `(\S+)` \| (.+) \| ?`?(\w*)`? \|$", text)
    assert len(rows) == 12
    for topic, payloads, method in rows:
        for payload in re.findall(r"`(.+?)`|empty", payloads):
            read_operation("local/flockmq/" + re.sub(r"{\w+}", "a", topic), payload.encode())
        assert hasattr(Device, method)
        assert hasattr(Fleet, method)
    text = section("topics.md", "Limits of operations")
    for limit in (
        "REPORTED_OBSTACLES",
        "COUNTERS_WRITTEN",
        "AMOUNT",
        "TASKS",
        "AGENTS",
        "OPERATION_BYTES",
    ):
        assert f"| {getattr(limits, f'{limit}_MAX'):,} |" in text

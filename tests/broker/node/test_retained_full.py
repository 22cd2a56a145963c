"""Retained values that do not fit are delivered, do not delay publishers, and are shown by `flockmq status`."""

import io

import msgspec
import pytest
from rich.console import Console

from flockmq.cli.commands.status.summary import render
from flockmq_agent.core.reports.builder import node_report
from flockmq_agent.core.reports.fields import DeviceReport
from flockmq_broker.mqtt import packets
from flockmq_broker.node import problems
from flockmq_broker.node.problems import NodeProblems
from tests.broker.node.clients import session
from tests.broker.node.fleet import Listener, chain
from tests.support.waiting import until

STATUS = "flock/v1/s/status/a"
COUNT = "flock/v1/s/count/a/passed"


@pytest.fixture
def full(monkeypatch):
    """Limit the map so that two values of programs fill their share, and flockmq's own may not grow."""
    sizes = {
        "RETAINED_TOPICS_MAX": 2,
        "RETAINED_BYTES_MAX": 2 * len("home/0old"),
        "RETAINED_OWN_BYTES_MAX": len(COUNT) + 1,
    }
    for name, value in sizes.items():
        monkeypatch.setattr(f"flockmq_broker.mesh.retained_map.quotas.{name}", value)


async def publish(client, *messages):
    """Publish like a client that waits for each acknowledgement."""
    for number, (topic, payload) in enumerate(messages, 1):
        client.send(packets.encode_publish(topic, payload, 1, packet_id=number, retained=True))
        await client.expect(packets.PUBACK, number.to_bytes(2, "big"))


async def test_value_that_does_not_fit_is_delivered_and_replaces_the_old_one(
    tmp_path, full, caplog
):
    async with chain(tmp_path, "ab") as (a, b), session(a, present=False) as client:
        await publish(client, ("home/0", b"old"), ("home/1", b"old"))
        await until(lambda: len(b.ingress.retained_matching("#")) == 2, "both values")
        received = Listener(b)
        values = [("home/2", b"new"), ("home/0", b"now"), ("home/1", b"longer than before")]
        await publish(client, *values, (COUNT, b"1"), (STATUS, b"up"), (COUNT, b"1234567"))
        await until(lambda: received.payloads(COUNT) == [b"1", b"1234567"], "the last one")
        assert [(m.topic, m.payload) for m in received.received if m.topic.startswith("home/")] == [
            *values[:2],
            ("home/1", b""),
            values[2],
        ]
        assert {t: payload for t, payload, _ in b.ingress.retained_matching("#")} == {
            "home/0": b"now",
            STATUS: b"up",
            COUNT: b"1",  # better than none
        }
        report = node_report(a.statistics(), 1.0)
    logged = [r.message for r in caplog.records if "retained table is full" in r.message]
    assert len(logged) == 1
    assert ": 1, the last on home/2;" in logged[0]
    out = io.StringIO()
    render(msgspec.convert(report, DeviceReport), Console(file=out, width=400))
    assert "no room to retain values, " in out.getvalue()
    assert f"3 in all, most recently: {COUNT}" in out.getvalue()
    assert (
        "the quota for retained values of flockmq is nearly full\n   1 of 16,000 topics, 0.0 of "
        in out.getvalue()
    )


async def test_deleting_a_local_value_frees_its_place(tmp_path):
    async with chain(tmp_path, "a") as (node,):
        before = len(node._mesh.retained_local)
        for payload in (b"v", b"", b""):
            node.publish_nowait("local/t", payload, retained=True)
        assert len(node._mesh.retained_local) == before


def test_values_that_do_not_fit_are_logged_once_a_minute(monkeypatch, caplog):
    now_s = [0.0]
    monkeypatch.setattr(problems.time, "monotonic", lambda: now_s[0])
    found = NodeProblems("a")
    for now_s[0] in (0.0, 1.0, 59.0, 61.0, 62.0):
        found.report_not_retained(f"t/{now_s[0]:.0f}")
    assert [record.args[1:] for record in caplog.records] == [(1, "t/0"), (3, "t/61")]

"""What happened to a device's MQTT clients, from the broker to `flockmq status`."""

import io

import msgspec
from rich.console import Console

from flockmq.cli.commands.status.summary import render
from flockmq_agent.core.reports.builder import node_report
from flockmq_agent.core.reports.fields import DeviceReport
from flockmq_broker.mqtt import packets
from tests.broker.node.clients import session
from tests.broker.node.fleet import start
from tests.support.waiting import until


async def test_status_names_dropped_messages_and_refused_clients(tmp_path):
    async def scenario():
        node = await start("a", tmp_path)
        async with session(node, present=False) as raw:
            raw.send(packets.encode_publish("a\tb", b"x", 1, packet_id=1))
            await raw.expect(packets.PUBACK)
        statistics = node.statistics()
        statistics.broker.counters.last_dropped_offline = "recorder"
        statistics.broker.counters.dropped_offline = 7
        statistics.broker.counters.last_connection_refused = "client late"
        await node.stop()
        return node_report(statistics, 1.0)

    out = io.StringIO()
    render(msgspec.convert(await scenario(), DeviceReport), Console(file=out, width=300))
    for line in (
        "too long or invalid\n   1 in all, most recently: a topic with the control character U+0009",
        "messages dropped for disconnected clients\n   7 in all, most recently: recorder",
        "too many MQTT clients\n   client late",
    ):
        assert line in out.getvalue()


async def test_status_says_that_a_mesh_has_had_too_many_device_names(tmp_path, monkeypatch):
    monkeypatch.setattr("flockmq_broker.mesh.tables.stream_table.STREAMS_MAX", 1)

    async def scenario():
        a = await start("a", tmp_path)
        b = await start("b", tmp_path, neighbours=[a])
        await a.publish("t", b"x", qos=1)
        await b.publish("t", b"x", qos=1)
        await until(lambda: a.statistics().mesh.counters.get("streams_refused"), "it is refused")
        report = node_report(a.statistics(), 1.0)
        await a.stop()
        await b.stop()
        return report

    out = io.StringIO()
    render(msgspec.convert(await scenario(), DeviceReport), Console(file=out, width=300))
    assert "of new devices refused: too many names are active at once" in out.getvalue()

"""A background task that fails is logged at once and shown as a problem, since nothing awaits it."""

import msgspec
import pytest

from flockmq_agent.core.problems.own_problems import own_problems
from flockmq_agent.core.reports.builder import node_report
from flockmq_agent.core.reports.fields import DeviceReport
from flockmq_broker.server.links.link import Neighbour
from flockmq_broker.services.discovery.neighbourhood import Neighbourhood, NeighbourhoodSettings
from tests.broker.node.fleet import start
from tests.support.ports import closed_port
from tests.support.waiting import until


async def fails(*_):
    raise RuntimeError("as the test says")


@pytest.mark.parametrize(
    ("where", "what"),
    [
        ("flockmq_broker.node.core.keep_wall_clock", "a clock has failed"),
        ("flockmq_broker.server.links.dialler.Dialler.run", "a dial b has failed"),
        (
            "flockmq_broker.services.discovery.neighbourhood.identify_device",
            "a seed 127.0.0.1 has failed",
        ),
    ],
)
async def test_task_that_fails_is_logged_and_is_a_problem(
    tmp_path, monkeypatch, caplog, where, what
):
    monkeypatch.setattr(where, fails)

    async def scenario(port):
        node = await start("a", tmp_path)
        node.dial(Neighbour("b", "127.0.0.1", port))
        settings = NeighbourhoodSettings(site="town", kind="nearest", seeds=[("127.0.0.1", port)])
        neighbourhood = Neighbourhood(node, settings, "127.0.0.1")
        await neighbourhood.start()
        await until(lambda: what in caplog.text, "the failure in the log")
        report = msgspec.convert(node_report(node.statistics(), 1.0), DeviceReport)
        defects = {
            each.about: each.why for each in own_problems(report, {}) if each.kind == "defect"
        }
        assert defects == {what.removesuffix(" has failed"): "RuntimeError: as the test says"}
        await neighbourhood.stop()
        await node.stop()

    with closed_port() as port:
        await scenario(port)
    assert "RuntimeError: as the test says" in caplog.text

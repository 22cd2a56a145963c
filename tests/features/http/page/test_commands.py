"""The values of commands that the page shows."""

import pytest

from flockmq.features.http.page.commands import command_records
from flockmq_agent.contract.payloads.command import CommandStatus
from flockmq_agent.world.reducer import World
from flockmq_broker.topics.delivered import Delivered
from tests.features.http.page.pages import SITE, resources


@pytest.mark.parametrize(
    ("topic", "why", "live", "shown"),
    [
        ("motor", "", None, 0.5),
        ("motor", "", b"1.25", 1.25),
        ("motor", "", b'{"v": 1}', '{"v": 1}'),
        ("motor", "", b"nan", "nan"),
        ("motor", "no result", b"1.25", 0.5),
        ("local/motor", "", b"1.25", 0.5),
    ],
    ids=["no message", "number", "template", "not finite", "fallback", "local topic"],
)
def test_live_message_replaces_the_reported_value_of_a_shared_command(topic, why, live, shown):
    world = World(SITE, "a")
    report = resources("b", 0, commands=(CommandStatus(topic, 0.5, why),))
    world.apply_batch([Delivered("b", 1, 1, 0, *report, retained=False, rebuild=False)], 0)
    records = command_records(world.snapshot(), {topic: live}.get)
    assert records == {"b": [{"topic": topic, "value": shown, "why": why}]}

"""Commands whose work other tests check are reached through the command line, with their options."""

import asyncio
import json

from flockmq.cli.commands.fleet import authority
from flockmq.cli.commands.fleet.backbone import backbone
from flockmq.cli.commands.run import serve
from flockmq.cli.commands.status import sites
from flockmq.device import Device
from tests.support.program import assert_one_line, output_of, run_cli


def device(tmp_path):
    return Device({"device": "a", "site": "town", "state": tmp_path, "broker": {"port": 0}})


async def test_remove_deletes_the_retained_values_of_a_device(tmp_path):
    async with device(tmp_path) as a:
        topic = "flock/v1/town/link/gone/a"
        await a.node.publish(topic, b'{"state":"up","rtt_ms":1.0,"at_ms":1}', retained=True)
        shown = await asyncio.to_thread(
            output_of, "fleet", "remove", "gone", "-p", a.port, "--json"
        )
        assert json.loads(shown) == {"device": "gone", "topics": 1, "alive": False}
        assert not a.node.retained_value(topic)


async def test_sites_says_that_there_is_no_gateway(tmp_path, monkeypatch):
    monkeypatch.setattr(sites, "WAIT_S", 0.01)
    async with device(tmp_path) as a:
        result = await asyncio.to_thread(run_cli, "status", "--sites", "-p", a.port)
    assert_one_line(result, "no gateway has answered")


def test_run_takes_forms_of_its_option_that_need_the_full_parser(monkeypatch):
    paths = []
    monkeypatch.setattr(serve, "run_device", paths.append)
    output_of("run", "--config", "first.toml", "--config", "second.toml")
    assert [path.name for path in paths] == ["second.toml"]


def test_keep_at_a_backbone_renews_first_and_remembers_what_it_has_published(monkeypatch):
    steps = []

    def publish(directory, via, published):
        steps.append(published)
        return f"published through {via}"

    monkeypatch.setattr(authority, "keep", lambda step: (step(), step()))
    monkeypatch.setattr(authority, "renew_members", lambda directory: steps.append("renew"))
    monkeypatch.setattr(backbone, "publish_to_backbone", publish)
    shown = output_of("fleet", "keep", "--backbone", "--via", "127.0.0.1")
    assert shown == "published through 127.0.0.1\n" * 2
    assert steps[0] == steps[2] == "renew"
    assert steps[1] is steps[3]

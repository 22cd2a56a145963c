"""A neighbour whose release is too old is refused, rarely dialled, and named in the status until it is upgraded."""

import asyncio

import pytest

import flockmq
from flockmq_broker.mesh.dispatch import control_handler
from flockmq_broker.mesh.wire.releases import is_supported
from flockmq_broker.server.links import outdated
from tests.support.program import output_of, poll_until
from tests.support.releases import environment, old_broker
from tests.support.waiting import until


@pytest.mark.parametrize(
    "version", ["0.17.0", "0.17.0.dev0", "0.17.0.dev202701101200+g2cf3cd21", "0.100.0", "1.0.0"]
)
def test_last_release_and_later_ones_are_supported(version):
    assert is_supported(version)


@pytest.mark.parametrize("version", ["0.16.0", "0.9.0", "", "9" * 5_000])
def test_older_and_unreadable_releases_are_not(version):
    assert not is_supported(version)


def settings(folder, name, **neighbours):
    near = [{"name": each, "host": "127.0.0.1", "port": port} for each, port in neighbours.items()]
    return {"device": name, "state": str(folder / name), "broker": {"port": 0}, "neighbour": near}


def named(device):
    return [each for each in device.report()["problems"] if each["kind"] == "release"]


async def test_refused_neighbour_is_dialled_once_in_a_pause_and_linked_after_its_upgrade(
    tmp_path, monkeypatch
):
    monkeypatch.setattr(outdated, "PAUSE_S", 1.0)
    monkeypatch.setattr(control_handler, "RELEASE", "0.14.0")
    async with (
        flockmq.Device(settings(tmp_path, "old")) as old,
        flockmq.Device(settings(tmp_path, "new", old=old.port)) as new,
    ):
        linked_s = []
        loop = asyncio.get_running_loop()
        new.node.links.watch(lambda _, up: up and linked_s.append(loop.time()))
        await until(lambda: len(linked_s) >= 2, "two attempts")
        assert linked_s[1] - linked_s[0] >= outdated.PAUSE_S
        await until(lambda: named(new), "the problem")
        assert new.node.statistics().dial_failures == {"old": "it runs flockmq 0.14.0; upgrade it"}

        monkeypatch.undo()
        monkeypatch.setattr(outdated, "PAUSE_S", 1.0)
        await new.linked("old", timeout=30)
        await until(lambda: not named(new), "the end of the problem")


@pytest.mark.long
async def test_release_without_a_release_in_its_hello_is_refused_and_named(tmp_path):
    with old_broker(environment("0.15.0", tmp_path / "code"), tmp_path / "old") as (_, port):
        async with flockmq.Device(settings(tmp_path, "new", old=port)) as new:
            shown = await asyncio.to_thread(
                poll_until,
                lambda: " ".join(output_of("status", "-p", new.port).split()),
                lambda text: "old: runs flockmq 0.15.0 or earlier, which is too old" in text,
            )
            assert "upgrade old" in shown
            assert "neighbour's log" not in shown
            assert not new.node.statistics().mesh.peers

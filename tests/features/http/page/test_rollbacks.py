"""Rolling a model back on the page of a device that has an operator's identity."""

import asyncio
import os
import re
from pathlib import Path
from types import SimpleNamespace
from typing import NamedTuple

import aiohttp
import pytest

from flockmq.device import Device
from flockmq.features.http.part import HttpPart
from flockmq.models.publishing import rollback, signing
from flockmq.models.publishing.history import read_published
from flockmq.models.publishing.node_access import NodeAccess
from flockmq.models.publishing.signing import read_signed_manifest
from flockmq_agent.contract.errors import NoDevice
from flockmq_agent.core.config.device_config import (
    BrokerConfig,
    Config,
    HttpConfig,
    ModelConfig,
    TlsConfig,
)
from flockmq_agent.core.signed_documents.retained import fetch_retained
from flockmq_agent.core.signed_documents.signer import Signer
from flockmq_broker.base.runtime.wall_clock import wall_ms
from flockmq_broker.security.identity.limits import DAY_MS
from flockmq_broker.security.identity.member import Role
from flockmq_broker.topics.delivered import Delivered
from tests.agent.models.follow import DENSE, OTHER, SITE, TOPIC, good
from tests.broker.security.identity.fleet import FleetIdentities
from tests.features.http.page import pages
from tests.support.waiting import DEADLINE_S, until


class Here(NamedTuple):
    """A device with an operator's identity, and a browser on the same machine."""

    device: Device
    fleet: FleetIdentities
    browser: aiohttp.ClientSession

    @property
    def desk(self):
        """The operator's identity folder."""
        return self.fleet.directory / "desk"

    @property
    def events(self):
        """What the page says about what people did."""
        return [
            e[3:]
            for e in self.device._parts.require(HttpPart).page.journal.events
            if e.kind == "act"
        ]

    async def publish(self, *versions, desk=None):
        """Publish versions like `flockmq model publish`, without an upload."""
        desk = desk or self.desk
        access = NodeAccess(self.device.node, desk)
        for version in versions:
            models = self.fleet.directory / "models"
            draft = good(models, version, OTHER if version == "2" else DENSE)
            seen = await fetch_retained(access, signing.topics_of("occupancy"))
            signed = signing.sign_version(draft, seen, Signer(desk, seen.retained), days=1)
            await signing.publish_signed(signed, access, models / f"occupancy-{version}")

    async def roll_back(self, model="occupancy", version="2", to="1", path="rollback"):
        """Ask for a rollback like the page; return the status and the text."""
        question = {"model": model, "version": version, "to": to}
        async with self.browser.post(f"/page/{path}", json=question) as answer:
            text = await (answer.json() if answer.status == 200 else answer.text())
            return answer.status, text.strip()

    def current(self):
        """Return version, counter and signer of what is published."""
        payload = self.device.node.retained_value(TOPIC)
        manifest, signer = read_signed_manifest(payload, TOPIC, self.desk)
        return manifest.version, manifest.counter, signer


async def run(story, directory, *, operator="desk", model=None):
    """Run a story with a device `a`, whose fleet has the operator `desk`."""

    fleet = FleetIdentities(directory, now_ms=wall_ms())
    fleet.join("desk", Role.OPERATOR)
    config = Config(
        device="a",
        site=SITE,
        state=str(directory / "state"),
        broker=BrokerConfig(port=0),
        tls=TlsConfig(identity=str(fleet.join("a")), host="127.0.0.1", port=0),
        http=HttpConfig(port=0, operator=operator and str(directory / operator)),
        model=model,
    )
    async with (
        Device(config) as device,
        aiohttp.ClientSession(
            f"http://127.0.0.1:{device._parts.require(HttpPart).port}"
        ) as browser,
    ):
        await story(Here(device, fleet, browser))


@pytest.mark.slow
async def test_previous_version_is_published_once_for_two_clicks(tmp_path):
    """Its files are uploaded from the folder from which it was published."""

    async def story(here):
        async with here.browser.post("/page/enter", json={}) as answer:
            assert (await answer.json())["signs"]
        await here.publish("1", "2")
        first, second = await asyncio.gather(here.roll_back(), here.roll_back())
        done, refused = sorted((first, second))
        assert refused == (409, "another rollback is running; wait until it has finished")
        assert done == (200, f"version 1 is published; uploaded {len(DENSE)} bytes to a")
        assert here.current() == ("1", 3, "operator desk")
        assert ("note", f"somebody on this device rolled occupancy back: {done[1]}") in here.events
        assert len(read_published(here.desk, SITE, "occupancy")) == 3

        status, text = await here.roll_back()
        assert (status, text.partition(";")[0]) == (
            409,
            "version 1 of occupancy is now current instead of 2",
        )
        assert here.current()[1] == 3

    await run(story, tmp_path, model=ModelConfig(name="occupancy", options={"junction": "j-1-1"}))


@pytest.mark.slow
async def test_only_the_version_that_was_offered_is_published(tmp_path):
    async def story(here):
        await here.publish("1", "2")
        assert await here.roll_back(path="previous") == (200, "1")
        await check_refusal(here, "previous version of occupancy is now 1 instead of 0", to="0")
        assert here.current()[:2] == ("2", 2)

    await run(story, tmp_path)


@pytest.mark.long
def test_dashboard_names_the_target_and_the_outcome(in_browser, tmp_path):
    async def with_page(page):
        async def story(here):
            await here.publish("1", "2")
            await page.goto(f"http://127.0.0.1:{here.device._parts.require(HttpPart).port}")
            await page.get_by_role("button", name="Roll back…").click()
            await page.get_by_text("from version 2 to version 1").wait_for()

            (here.desk / "own.key").chmod(0o644)
            await page.get_by_role("button", name="Roll back to version 1").click()
            await page.locator("#sheet .bad", has_text=re.compile(r"own\.key")).wait_for()
            (here.desk / "own.key").chmod(0o600)
            await page.get_by_role("button", name="Roll back to version 1").dblclick()
            await page.get_by_text("Version 1 runs on 1 of 1 device.").wait_for()
            off = Delivered("b", 1, 1, 0, *pages.status("b", "down"), retained=True, rebuild=False)
            here.device.world.apply(off, 0)
            await page.get_by_text("Out of reach: b.").wait_for()
            assert here.current()[:2] == ("1", 3)

            await page.keyboard.press("Escape")
            await page.get_by_role("button", name="Roll back…").click()
            await page.get_by_text("Cannot roll back: occupancy has no usable version").wait_for()
            assert "`" not in await page.locator("#sheet").inner_text()

        await run(
            story, tmp_path, model=ModelConfig(name="occupancy", options={"junction": "j-1-1"})
        )

    in_browser(with_page)


def no_folder(here):
    here.desk.rename(here.desk.with_name("elsewhere"))


def a_device(here):
    no_folder(here)
    (here.fleet.directory / "a").rename(here.desk)
    here.desk.with_name("a").symlink_to(here.desk)


def readable_key(here):
    (here.desk / "own.key").chmod(0o644)


def expired(here):
    no_folder(here)
    here.fleet.join("old", Role.OPERATOR, days=1, at_ms=wall_ms() - 2 * DAY_MS).rename(here.desk)


def revoked(here):
    here.device._context.tls.trust.adopt_revocations(here.fleet.revoke("desk"))


def foreign(here):
    no_folder(here)
    other = here.fleet.directory / "other"
    other.mkdir()
    FleetIdentities(other, now_ms=wall_ms()).join("desk", Role.OPERATOR).rename(here.desk)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("spoil", "reason"),
    [
        (no_folder, "desk is not the identity folder of an operator: No such file or directory"),
        (a_device, "desk belongs to device a, but only an operator may publish models"),
        (readable_key, "own.key"),
        (expired, "the certificate of old in .* is not valid now; `flockmq fleet renew"),
        (revoked, "the certificate of desk in .* is revoked; set operator in"),
        (foreign, "desk is not from the fleet of this device"),
    ],
)
async def test_unusable_operator_is_reported_in_one_line(tmp_path, spoil, reason):
    async def story(here):
        await here.publish("1", "2")
        before = here.device.node.retained_value(TOPIC)
        spoil(here)
        await check_refusal(here, reason)
        kept = here.device.node.retained_value(TOPIC) == before
        assert kept or spoil is revoked  # the device soon drops what a revoked operator signed

    await run(story, tmp_path)


@pytest.mark.slow
async def test_read_only_identity_folder_is_reported_before_the_version_is_published(
    tmp_path, monkeypatch
):
    """The systemd service can write only below its state folder."""

    async def story(here):
        await here.publish("1", "2")
        monkeypatch.setattr(os, "access", lambda path, _: Path(path).name != "published")
        await check_refusal(here, "cannot write to .*desk/published")
        assert here.current()[:2] == ("2", 2)

    await run(story, tmp_path)


async def check_refusal(here, reason, **question):
    status, text = await here.roll_back(**question)
    assert status == 409
    assert re.search(reason, text), text
    assert "\n" not in text
    name = question.get("model", "occupancy")
    assert here.events[-1] == ("bad", f"somebody on this device tried to roll {name} back: {text}")


@pytest.mark.slow
async def test_model_without_an_earlier_version_is_reported_in_one_line(tmp_path):
    async def story(here):
        await check_refusal(here, "has no published version of occupancy at site")
        await here.publish("1")
        none = "occupancy has no usable version older than 1; .* known versions: 1"
        await check_refusal(here, none, version="1")
        await check_refusal(here, "has no published version of other at site", model="other")
        await check_refusal(here, "'../desk/#' is not the name of a model", model="../desk/#")
        assert here.current()[1] == 1

    await run(story, tmp_path)


@pytest.mark.slow
async def test_older_version_than_the_previous_one_is_not_published(tmp_path):
    """The folder on the device may be a copy, and later versions were published elsewhere."""

    async def story(here):
        await here.publish("2")
        await here.publish("1", "3", desk=here.fleet.join("other", Role.OPERATOR))
        await check_refusal(
            here, "desk is missing versions of occupancy that were pub", version="3"
        )
        assert here.current()[:2] == ("3", 3)

    await run(story, tmp_path)


@pytest.mark.slow
@pytest.mark.parametrize("publishes", [False, True])
async def test_stopping_device_publishes_as_a_whole_or_not_at_all(tmp_path, monkeypatch, publishes):
    monkeypatch.setattr(
        "flockmq.features.http.server.STOP_S", DEADLINE_S
    )  # a busy machine answers late
    reached = asyncio.Event()
    module, name = (signing, "publish_retained") if publishes else (rollback, "upload")
    original = getattr(module, name)

    async def slow(*arguments, **options):
        reached.set()
        await asyncio.sleep(0.1 if publishes else 60)
        return await original(*arguments, **options)

    async def story(here):
        await here.publish("1", "2")
        monkeypatch.setattr(module, name, slow)
        asking = asyncio.create_task(here.roll_back())
        await reached.wait()
        await here.device._parts.require(HttpPart).stop()
        status, text = await asking
        late = await here.device._parts.require(HttpPart).page._rollbacks.run(
            "somebody", "occupancy", "2", "1"
        )
        assert late.text == "the device is stopping, and nothing was published"
        known = read_published(here.desk, SITE, "occupancy")
        if publishes:
            assert (status, here.current()[:2], len(known)) == (200, ("1", 3), 3)
        else:
            assert (status, text) == (409, "the device is stopping, and nothing was published")
            assert (here.current()[:2], len(known)) == (("2", 2), 2)

    await run(story, tmp_path)


@pytest.mark.slow
async def test_rollback_continues_after_the_browser_has_disconnected(tmp_path, monkeypatch):
    reached, disconnected = asyncio.Event(), asyncio.Event()

    async def fail(*_):
        reached.set()
        await disconnected.wait()
        raise NoDevice("no device answers")

    async def story(here):
        await here.publish("1", "2")
        monkeypatch.setattr(rollback, "upload", fail)
        asking = asyncio.create_task(here.roll_back())
        await reached.wait()
        asking.cancel()
        connections = here.device._parts.require(HttpPart)._port._server.connections
        await until(lambda: not connections.open, "a closed connection")
        disconnected.set()
        await until(lambda: here.events, "its end")
        level, text = here.events[-1]
        assert level == "note"
        assert text.endswith("can supply them: no device answers")
        assert here.current()[:2] == ("1", 3)

    await run(story, tmp_path)


async def test_publish_without_an_acknowledgement_ends():
    """Otherwise no other rollback could begin, and the device could not stop."""

    async def wait(*_, **__):
        await asyncio.Event().wait()

    node = SimpleNamespace(device="a", publish=wait, subscribe=lambda *_, **__: None)
    async with (
        NodeAccess(node, Path("desk")).connect() as connection,
        asyncio.timeout(DEADLINE_S),
    ):
        with pytest.raises(NoDevice, match="a has acknowledged nothing"):
            await connection.publish("a", b"", timeout_s=0.01)


async def test_device_without_an_operator_offers_no_rollback(tmp_path):
    async def story(here):
        async with here.browser.post("/page/enter", json={}) as answer:
            assert not (await answer.json())["signs"]
        assert (await here.roll_back())[0] == 404

    await run(story, tmp_path, operator=None)

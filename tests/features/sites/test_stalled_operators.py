"""An operator's command stalls or is killed before each of its writes in turn, while other operators publish."""

import asyncio
import functools
import itertools
import json
from types import SimpleNamespace

import pytest

from flockmq.models.publishing import site_rollout
from flockmq.models.publishing.site_rollout import FILES_PREFIX, publish_to_sites
from flockmq_agent.contract.errors import AgentError, NoDevice
from flockmq_agent.core.signed_documents import backbone, signer
from flockmq_agent.core.signed_documents.selection import read_document
from flockmq_agent.engine.model_kinds import Kind
from flockmq_agent.fleet.settings.publishing import SettingChange, publish_setting_to_sites
from flockmq_agent.models.file_digests import digests_of
from flockmq_agent.models.manifest import Variant, read_manifest
from flockmq_broker.security.signing.model_envelope import manifest_in, read_envelope
from tests.agent.models.manifests import manifest
from tests.features.sites.certified import operators_of
from tests.features.sites.retaining import SITES, Access, Broker, Client

LIST = "flock/v1/all/files/forecast"
MINUTE_US = 60_000_000


@pytest.fixture(scope="module")
def operators(tmp_path_factory):
    return operators_of(tmp_path_factory.mktemp("fleet"), ("anna", "bert", "cleo"))


@pytest.fixture(autouse=True)
def cheap(monkeypatch):
    """Read each identity once, and let neither broker nor operators write to their disks."""
    trust_of = functools.cache(functools.partial(signer.trust_of, retained={}))
    monkeypatch.setattr(signer, "trust_of", lambda identity, _: trust_of(identity))
    monkeypatch.setattr(backbone, "SAVED_AFTER", 0)
    monkeypatch.setattr(site_rollout, "remember", lambda *_: None)


def file_of(version):
    """Return the file of a version, which has three parts."""
    return version.encode() * 50_000


class Prompt(Client):
    async def _delay(self):
        pass


class Story:
    """Three operators at one broker."""

    def __init__(self, operators, monkeypatch):
        self.anna, self.bert, self.cleo = operators
        self.broker = Broker(0)
        self.ahead_us = {}
        """By operator: how fast the clock is."""
        self._publishing = None
        monkeypatch.setattr(backbone, "randbelow", lambda _: self.ahead_us.get(self._publishing, 0))

    async def publish(self, kind, identity, value, client=Prompt):
        """Publish a version or a setting to all sites. Return the error's text; empty without one."""
        access, self._publishing = Access(self.broker, identity, client), identity
        data = file_of(value)
        variant = Variant(kind=Kind.TFLITE, content=digests_of(data))
        draft = manifest(name="forecast", version=value, variants=(variant,))
        package = SimpleNamespace(folder=None, read_content=lambda _: data)
        try:
            if kind == "model":
                await publish_to_sites(access, package, draft, ["all"], 1)
            else:
                await publish_setting_to_sites(
                    access, SettingChange("forecast", f'"{value}"'), ["all"]
                )
        except AgentError as error:
            return str(error)
        return ""

    def values(self, kind):
        """Return what a site gets that was away, for each site."""
        payloads = (self.broker.retained[f"flock/v1/{site}/{kind}/forecast"] for site in SITES)
        found = [manifest_in(read_envelope(each)) for each in payloads]
        if kind == "model":
            return [read_manifest(each).version for each in found]
        return [json.loads(each)["value"] for each in found]

    def keeps_newest(self, kind):
        """Return whether sites that were away get the same as those that have heard everything."""
        for topic in (f"flock/v1/{site}/{kind}/forecast" for site in SITES):
            heard = (read_document(None, at, each) for at, each in self.broker.heard if at == topic)
            if (
                max(heard, key=lambda each: each.version.order).payload
                != self.broker.retained[topic]
            ):
                return False
        return True

    def is_whole(self, version):
        content = digests_of(file_of(version))
        topics = (f"{FILES_PREFIX}{content.sha256}/{index}" for index in range(content.count))
        return b"".join(self.broker.retained.get(each, b"") for each in topics) == file_of(version)

    def parts(self):
        return sum(topic.startswith(FILES_PREFIX) for topic in self.broker.retained)


def interrupted(is_due, meanwhile):
    """Return a kind of client that awaits something before the first write for which `is_due(topic, payload)` holds."""

    class Interrupted(Prompt):
        pause = None

        async def publish(self, topic, payload, *, retained=False, timeout_s=None):
            if self.pause is None and retained and is_due(topic, payload):
                self.pause = asyncio.ensure_future(meanwhile())
            if self.pause is not None:
                await self.pause
            await super().publish(topic, payload, retained=retained)

    return Interrupted


def write_number(number):
    writes = itertools.count()
    return lambda *_: next(writes) == number


async def each_write(operators, monkeypatch, tell):
    """Tell a story for each write of a command, until it returns that there was no such write."""
    for number in itertools.count():
        if not await tell(Story(operators, monkeypatch), write_number(number)):
            assert number >= len(SITES)
            return


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize(
    ("kind", "own", "ahead_us"),
    [
        pytest.param("model", "aaa", 0, marks=pytest.mark.slow),
        pytest.param("model", "aaa", MINUTE_US, marks=pytest.mark.long),
        pytest.param("model", "old", MINUTE_US, marks=pytest.mark.slow),
        pytest.param("model", "old", 0, marks=pytest.mark.long),
        ("setting", "aaa", 0),
        pytest.param("setting", "aaa", MINUTE_US, marks=pytest.mark.long),
    ],
)
async def test_sites_end_on_one_value_wherever_a_command_stalls(
    operators, monkeypatch, kind, own, ahead_us
):
    async def tell(story, is_due):
        errors = {}

        async def others():
            errors["bbb"] = await story.publish(kind, story.bert, "bbb")
            errors["ccc"] = await story.publish(kind, story.cleo, "ccc")

        assert not await story.publish(kind, story.cleo, "old")
        story.ahead_us[story.anna] = ahead_us
        errors[own] = await story.publish(kind, story.anna, own, interrupted(is_due, others))
        (winner,) = set(story.values(kind))
        assert not errors[winner]
        assert story.keeps_newest(kind)
        assert kind == "setting" or story.is_whole(winner)
        return "bbb" in errors

    await each_write(operators, monkeypatch, tell)


@pytest.mark.slow
async def test_killed_command_leaves_whole_files_and_the_next_one_tidies_up(operators, monkeypatch):
    async def kill():
        raise NoDevice("killed")

    async def tell(story, is_due):
        await story.publish("model", story.cleo, "old")
        error = await story.publish("model", story.anna, "aaa", interrupted(is_due, kill))
        assert all(map(story.is_whole, story.values("model")))
        assert not await story.publish("model", story.bert, "old")
        assert (set(story.values("model")), story.is_whole("old")) == ({"old"}, True)
        assert story.parts() == digests_of(file_of("old")).count
        return error

    await each_write(operators, monkeypatch, tell)


@pytest.mark.parametrize("kind", ["model", "setting"])
async def test_values_of_all_sites_are_sent_before_any_answer(operators, monkeypatch, kind):
    story = Story(operators, monkeypatch)

    class Killed(Prompt):
        async def publish(self, topic, payload, *, retained=False, timeout_s=None):
            await super().publish(topic, payload, retained=retained)
            if f"/{kind}/" in topic:
                await asyncio.sleep(0)
                raise NoDevice("killed")

    error = await story.publish(kind, story.anna, "aaa", Killed)
    assert error.startswith("the outcome is unknown")
    assert "killed" in error
    assert set(story.values(kind)) == {"aaa"}


@pytest.mark.slow
async def test_late_deletion_names_the_version_that_it_has_hit(operators, monkeypatch):
    story = Story(operators, monkeypatch)

    await story.publish("model", story.cleo, "old")
    late = interrupted(
        lambda _, payload: not payload, lambda: story.publish("model", story.bert, "old")
    )
    error = await story.publish("model", story.anna, "aaa", late)
    assert "has published version old of forecast meanwhile" in error
    assert not await story.publish("model", story.bert, "old")
    assert (set(story.values("model")), story.is_whole("old")) == ({"old"}, True)


@pytest.mark.slow
@pytest.mark.parametrize("counter", [{}, {"counter": 2**53 - 1}], ids=["0.3.0", "absurd"])
async def test_list_without_a_usable_counter_blocks_nothing(operators, monkeypatch, counter):
    story = Story(operators, monkeypatch)
    await story.publish("model", story.cleo, "old")
    files = json.loads(story.broker.retained[LIST])["files"]
    story.broker.retained[LIST] = json.dumps({"files": files} | counter).encode()
    assert not await story.publish("model", story.anna, "aaa")
    assert (story.is_whole("aaa"), story.parts()) == (True, digests_of(file_of("aaa")).count)

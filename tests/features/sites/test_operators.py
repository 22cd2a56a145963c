"""Operators who change the same thing in several sites at the same time, over a broker with random delays."""

import asyncio
import contextlib
import itertools

import pytest

from flockmq.models.publishing.site_rollout import FILES_PREFIX, publish_to_sites
from flockmq_agent.contract.errors import ModelUnusable, NoDevice, SettingError
from flockmq_agent.fleet.settings.publishing import SettingChange, publish_setting_to_sites
from flockmq_agent.fleet.settings.setting import read_setting
from flockmq_agent.models.file_digests import sha256_of
from flockmq_agent.models.manifest import read_manifest
from flockmq_agent.models.packages.package import read_package
from flockmq_broker.security.signing.model_envelope import manifest_in, read_envelope
from tests.features.sites.certified import operators_of
from tests.features.sites.retaining import SITES, Access, Broker, Client
from tests.support.paths import SHIPPED_MODELS
from tests.support.waiting import DEADLINE_S

SHIPPED = SHIPPED_MODELS


@pytest.fixture(scope="module")
def operators(tmp_path_factory):
    """The identity folders of three operators."""
    return operators_of(tmp_path_factory.mktemp("fleet"), ("anna", "bert", "cleo"))


def value_of(payload):
    return read_setting(manifest_in(read_envelope(payload))).read()


def counter_of(payload):
    return read_setting(manifest_in(read_envelope(payload))).counter


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(25))
async def test_all_sites_end_on_one_value_and_the_others_are_told(operators, seed):
    broker = Broker(seed)

    async def change(number, identity):
        change = SettingChange("limit", str(number))
        with contextlib.suppress(SettingError):
            await publish_setting_to_sites(Access(broker, identity), change, ["all"])
            return number

    async with asyncio.timeout(DEADLINE_S):
        told = await asyncio.gather(*itertools.starmap(change, enumerate(operators)))
    kept = {site: value_of(broker.retained[f"flock/v1/{site}/setting/limit"]) for site in SITES}
    (winner,) = set(kept.values())
    assert winner in told
    for site in SITES:  # a site that was there all the time takes the highest counter
        topic = f"flock/v1/{site}/setting/limit"
        heard = [payload for name, payload in broker.heard if name == topic]
        assert value_of(max(heard, key=counter_of)) == winner
        assert {value_of(each) for each in heard} >= {each for each in told if each is not None}


@pytest.mark.slow
@pytest.mark.parametrize("seed", [77, 19, 90, 0, 1, 2, 12])
async def test_all_sites_get_one_version_with_all_its_files(operators, monkeypatch, seed):
    broker = Broker(seed)

    async def to_thread(function, *arguments):
        """Takes a random number of turns, but the same in each run."""
        for _ in range(broker.random.choice((0, 10, 100, 1_000))):
            await asyncio.sleep(0)
        return function(*arguments)

    monkeypatch.setattr(asyncio, "to_thread", to_thread)

    async def publish(package, identity):
        access = Access(broker, identity)
        with contextlib.suppress(ModelUnusable):
            await publish_to_sites(access, package, package.draft, ["all"], 1)
            return package.draft.version

    packages = [read_package(SHIPPED / f"forecaster-{number}") for number in (1, 2)]
    async with asyncio.timeout(DEADLINE_S):
        told = await asyncio.gather(*map(publish, packages, operators[:2]))
    kept = [
        read_manifest(
            manifest_in(read_envelope(broker.retained[f"flock/v1/{site}/model/forecaster"]))
        )
        for site in SITES
    ]
    assert {each.version for each in kept} <= set(told)
    assert len({each.version for each in kept}) == 1
    for content in kept[0].contents:
        parts = [f"{FILES_PREFIX}{content.sha256}/{index}" for index in range(content.count)]
        assert sha256_of(b"".join(map(broker.retained.get, parts))) == content.sha256


@pytest.mark.virtual_time
async def test_go_for_a_silent_site_fails_since_it_could_start_nobody(operators):
    broker = Broker(0)
    access = Access(broker, operators[0])
    await publish_setting_to_sites(access, SettingChange("flockmq-stop", "true"), ["north"])
    with pytest.raises(NoDevice, match="site north does not answer"):
        await publish_setting_to_sites(access, SettingChange("flockmq-stop", "null"), ["north"])
    assert value_of(broker.retained["flock/v1/north/setting/flockmq-stop"]) is True


async def test_number_that_no_operator_has_signed_blocks_nobody(operators):
    """A gateway may write what it likes for its own site."""
    broker = Broker(0)
    forged = b'{"manifest":{"site":"north","name":"limit","counter":9007199254740991,"made_ms":0,"value":7}}'
    broker.retained["flock/v1/north/setting/limit"] = forged
    access = Access(broker, operators[0])
    done = await publish_setting_to_sites(access, SettingChange("limit", "5"), ["all"])
    assert {each.site for each in done} == set(SITES)
    assert {value_of(broker.retained[f"flock/v1/{site}/setting/limit"]) for site in SITES} == {5}


@pytest.mark.slow
def test_setting_that_a_full_site_would_refuse_is_not_published(operators, monkeypatch):
    monkeypatch.setattr("flockmq_agent.fleet.settings.publishing.SETTINGS_MAX", 1)
    broker = Broker(0)

    def change(name, value, site):
        access = Access(broker, operators[0])
        asyncio.run(publish_setting_to_sites(access, SettingChange(name, value), [site]))

    change("limit", "null", "north")
    with pytest.raises(SettingError, match=r"site north has 1 settings .* set to null also count"):
        change("speed", "5", "all")
    assert not any(topic.endswith("/speed") for topic in broker.retained)
    change("limit", "5", "all")


async def test_broker_that_keeps_nothing_is_named(operators):
    broker = Broker(0)

    class Forgetful(Client):
        async def publish(self, topic, payload, *, retained=False, timeout_s=None):
            if not retained:
                await super().publish(topic, payload)

    access = Access(broker, operators[0], Forgetful)
    with pytest.raises(NoDevice, match="does not retain"):
        await publish_setting_to_sites(access, SettingChange("limit", "5"), ["north"])

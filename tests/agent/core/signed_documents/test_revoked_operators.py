"""What a revoked operator has signed counts for nothing, and can be replaced, whatever counter it has."""

import asyncio
import json
from types import SimpleNamespace

import msgspec
import pytest

from flockmq.models.publishing.node_access import NodeAccess
from flockmq_agent.contract.local_topics import SETTINGS_TOPIC
from flockmq_agent.core.signed_documents.deferred_writes import WriteRetrier
from flockmq_agent.core.signed_documents.history import PAST_MAX, ManifestHistory
from flockmq_agent.core.signed_documents.kinds import key_of, kind_of
from flockmq_agent.core.signed_documents.past_values import within_limit
from flockmq_agent.core.signed_documents.selection import DocumentValidator, read_document
from flockmq_agent.core.signed_documents.signer import Signer, trust_of
from flockmq_agent.fleet.settings.halls import Halls
from flockmq_agent.fleet.settings.part import SettingsPart
from flockmq_agent.fleet.settings.publishing import SettingChange, publish_setting
from flockmq_agent.fleet.settings.setting import Setting
from flockmq_agent.models.manifest import encode_manifest
from flockmq_agent.world.reducer import World
from flockmq_broker.base.runtime.wall_clock import wall_ms
from flockmq_broker.security.identity.member import Role
from flockmq_broker.services.credentials import pem_payload
from flockmq_broker.topics.contract import COUNTER_MAX
from tests.agent.core.signed_documents.devices import running
from tests.agent.models.manifests import manifest
from tests.broker.security.identity.fleet import FleetIdentities
from tests.support.waiting import until

MODEL, SPEED = "flock/v1/town/model/forecast", "flock/v1/town/setting/speed"
REVOKED = "flock/v1/town/revocation/town"


@pytest.fixture
def fleet(tmp_path):
    made = FleetIdentities(tmp_path, now_ms=wall_ms())
    for name in ("anna", "bert"):
        made.join(name, Role.OPERATOR)
    return made


def signed(fleet, who, topic, counter, value=1):
    now_ms = wall_ms()
    if topic == MODEL:
        data = encode_manifest(manifest(counter=counter, made_ms=now_ms, expires_ms=now_ms + 1))
    else:
        raw = msgspec.Raw(json.dumps(value))
        data = msgspec.json.encode(Setting("town", key_of(topic), counter, now_ms, raw))
    return Signer(fleet.directory / who, {}).sign(topic, data, now_ms)


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize("topic", [MODEL, SPEED])
def test_next_counter_follows_the_others_although_a_thief_used_the_highest_ones(fleet, topic):
    """There are so many that they fill the history of a device."""
    trust = trust_of(fleet.directory / "anna", {})
    history = ManifestHistory(fleet.directory / "history.json", trust.is_revoked)
    rules = DocumentValidator(history, trust)
    rules.store(key_of(topic), read_document(trust, topic, signed(fleet, "anna", topic, 7)))
    for counter in range(COUNTER_MAX - PAST_MAX, COUNTER_MAX + 1):
        last = signed(fleet, "bert", topic, counter)
        rules.store(key_of(topic), read_document(trust, topic, last))
    at_device = {kind_of(topic).report_topic: msgspec.json.encode(history.past())}
    assert Signer(fleet.directory / "anna", at_device).highest_counter(topic) == 7

    at_broker = {topic: last}  # which keeps it, since it checks nothing
    assert Signer(fleet.directory / "anna", at_broker).highest_counter(topic) == COUNTER_MAX
    at_broker["flock/v1/other/revocation/town"] = pem_payload(fleet.revoke("bert"))
    assert Signer(fleet.directory / "anna", at_broker).highest_counter(topic) == 0


@pytest.mark.slow
async def test_setting_before_returns_also_for_devices_that_never_had_it(fleet):
    async with running(fleet, "a") as a:
        await a.node.publish(SPEED, signed(fleet, "anna", SPEED, 1, 10))
        await until(lambda: a.setting("speed") == 10, "the value of anna")
        await a.node.publish(SPEED, signed(fleet, "bert", SPEED, COUNTER_MAX, 99))
        door = SPEED.replace("speed", "door")
        await a.node.publish(door, signed(fleet, "bert", door, 1, 1))
        async with running(fleet, "b", a) as b:
            await until(lambda: (b.setting("speed"), b.setting("door")) == (99, 1), "bert's")
            await b.node.publish(REVOKED, pem_payload(fleet.revoke("bert")))
            await until(lambda: (a.setting("speed"), b.setting("speed")) == (10, 10), "anna's")
            assert (a.setting("door"), b.setting("door")) == (None, None)
            shown = [
                each for _, each, _ in b.node.ingress.retained_matching("local/flockmq/setting/+")
            ]
            assert shown == [b"10"]
            said = [each["what"] for each in a.report()["problems"] if each["kind"] == "signed"]
            assert "door is no longer 1, since bert is revoked" in said
    async with running(fleet, "a") as a:
        assert (a.setting("speed"), a.setting("door")) == (10, None), "also after a restart"
        report = await anext(a.messages(SETTINGS_TOPIC))
        assert json.loads(report.payload)["speed"]["counter"] == 1


@pytest.mark.slow
async def test_world_shows_a_version_with_a_lower_counter_than_that_of_a_thief(fleet):
    async with running(fleet, "a") as a:
        await a.node.publish(MODEL, signed(fleet, "bert", MODEL, COUNTER_MAX))
        await until(lambda: a.world.snapshot().models, "the version of bert")
        await a.node.publish(REVOKED, pem_payload(fleet.revoke("bert")))
        await until(lambda: not a.world.snapshot().models, "its end")
        await a.node.publish(MODEL, signed(fleet, "anna", MODEL, 1))
        await until(lambda: a.world.snapshot().models, "the version of anna")


@pytest.mark.slow
async def test_setting_ends_if_its_operator_is_revoked_before_it_is_stored(fleet, monkeypatch):
    async def slow_disk(*_):
        await asyncio.Event().wait()

    monkeypatch.setattr(WriteRetrier, "write", slow_disk)

    async with running(fleet, "a") as a:
        await a.node.publish(SPEED, signed(fleet, "bert", SPEED, 1, 99))
        await until(lambda: a.setting("speed") == 99, "the value of bert")
        await a.node.publish(REVOKED, pem_payload(fleet.revoke("bert")))
        await until(lambda: a.report()["identity"]["revoked"], "the revocation")
        assert a.setting("speed") is None


@pytest.mark.slow
async def test_swarms_stop_outlasts_its_operator_until_another_lifts_it(fleet):
    topic = SPEED.replace("speed", "flockmq-stop")
    async with running(fleet, "a") as a:
        await a.node.publish(topic, signed(fleet, "bert", topic, COUNTER_MAX, value=True))
        await until((fleet.directory / "state-a" / "settings.json").exists, "the write")
        await a.node.publish(REVOKED, pem_payload(fleet.revoke("bert")))
        await until(lambda: a.report()["identity"]["revoked"], "the revocation")
    async with running(fleet, "a") as a:
        assert a.setting("flockmq-stop") is True
        assert "unwatched" not in str(a.report()["problems"])
        access = NodeAccess(
            a.node, fleet.directory / "anna", a._parts.require(SettingsPart).current
        )
        await publish_setting(access, SettingChange("flockmq-stop", "null"))
        await until(lambda: a.setting("flockmq-stop") is None, "its end")


@pytest.mark.slow
async def test_saved_hall_stays_unconfirmed_until_a_successor_is_signed(fleet):
    topic = SPEED.replace("speed", "flockmq-hall-map")
    draft, real = ({"zones": {"press": [[0, 0], [side, 0], [0, side]]}} for side in (1, 4))

    def state(device):
        hall = device.world.floor("map").hall
        return hall.zones and (hall.zones["press"][1][0], hall.is_confirmed)

    earlier = signed(fleet, "anna", topic, 1, draft)
    async with running(fleet, "a") as a:
        await a.node.publish(topic, signed(fleet, "bert", topic, COUNTER_MAX, real))
        await until(lambda: state(a) == (4, True), "the hall of bert")
        await until((fleet.directory / "state-a" / "settings.json").exists, "the write")
        await a.node.publish(REVOKED, pem_payload(fleet.revoke("bert")))
        await until(lambda: state(a) == (4, False), "the unconfirmed version")
    async with running(fleet, "a") as a:
        assert state(a) == (4, False), "also after a restart"
        await a.node.publish(topic, earlier)  # as a device does that never had the hall of bert
        await a.node.publish(SPEED, signed(fleet, "anna", SPEED, 1))
        await until(lambda: a.setting("speed"), "the setting after it")
        assert state(a) == (4, False)
        access = NodeAccess(
            a.node, fleet.directory / "anna", a._parts.require(SettingsPart).current
        )
        await publish_setting(access, SettingChange("flockmq-hall-map", json.dumps(real)))
        await until(lambda: state(a) == (4, True), "the confirmation")


@pytest.mark.long
async def test_new_and_returning_boards_treat_a_revoked_operators_hall_as_the_old_ones_do(fleet):
    topic = SPEED.replace("speed", "flockmq-hall-map")

    def hall(side):
        return {"zones": {"press": [[0, 0], [side, 0], [0, side]]}}

    async def shows(side, *devices, is_confirmed):
        def states():
            halls = (each.world.floor("map").hall for each in devices)
            return {
                ((each.zones and each.zones["press"][1][0]) or 0, each.is_confirmed)
                for each in halls
            }

        await until(lambda: states() == {(side, is_confirmed)}, f"the hall of {side} m")

    async with running(fleet, "a") as a:
        await a.node.publish(topic, signed(fleet, "anna", topic, 1, hall(1)))
        await a.node.publish(topic, stolen := signed(fleet, "bert", topic, COUNTER_MAX, hall(4)))
        await shows(4, a, is_confirmed=True)
        await a.node.publish(REVOKED, pem_payload(revocations := fleet.revoke("bert")))
        await until(lambda: a.node.retained_value(topic) != stolen, "a free topic")
        for name in ("away", "new", "last"):
            fleet.join(name)
            fleet.trust(name).adopt_revocations(revocations)
        async with running(fleet, "away", a) as away:
            await shows(4, a, away, is_confirmed=False)
        async with running(fleet, "away") as away:
            await shows(4, away, is_confirmed=False)
        async with running(fleet, "new", a) as new:
            await shows(4, new, is_confirmed=False)
            access = NodeAccess(
                new.node, fleet.directory / "anna", new._parts.require(SettingsPart).current
            )
            for side in (4, 5):
                await publish_setting(
                    access, SettingChange("flockmq-hall-map", json.dumps(hall(side)))
                )
                await shows(side, a, new, is_confirmed=True)
    async with (
        running(fleet, "a") as a,
        running(fleet, "away", a) as away,
        running(fleet, "last", a) as last,
    ):
        await until(
            lambda: (
                len({each.node.replication.progress().retained for each in (a, away, last)}) == 1
            ),
            "equal maps",
        )
        await shows(5, a, away, last, is_confirmed=True)


@pytest.mark.slow
async def test_revoked_device_is_gone_for_a_late_joiner_until_its_name_is_issued_again(fleet):
    def retired(device):
        return device._context.tls.seals.revoked_devices()

    record = "flock/v1/town/retired-certificate/old"
    async with running(fleet, "a") as a:
        async with running(fleet, "old", a):
            await until(lambda: "old" in a.world.snapshot().status, "its status")
        await a.node.publish(REVOKED, pem_payload(fleet.revoke("old")))
        await until(lambda: a.node.retained_value(record), "the certificate")
        first = a.node.retained_value(record)
        async with running(fleet, "new", a) as new:
            await until(lambda: retired(new) == {"old"}, "the retired name")
            await until(lambda: {*new.world.snapshot().status} == {"a", "new"}, "the fleet")
        fleet.join("old")
        async with running(fleet, "old", a):
            await until(lambda: a.node.retained_value(record) != first, "the new certificate")
        async with running(fleet, "new", a) as new:
            await until(lambda: not retired(new), "the name in use")


@pytest.mark.slow
def test_program_that_joins_the_fleet_prefers_unconfirmed_work_to_an_earlier_hall(fleet):
    topic, world = SPEED.replace("speed", "flockmq-hall-map"), World("town", "program")
    halls = Halls(world)

    def hear(at, who, counter):
        payload = signed(fleet, who, topic, counter, {"zones": {who: [[0, 0], [1, 0], [0, 1]]}})
        halls.hear([SimpleNamespace(topic=at, payload=payload)])
        return [*world.floor("map").hall.zones], world.floor("map").hall.is_confirmed

    assert hear(topic.replace("setting", "unconfirmed-setting/7f"), "bert", 2) == (["bert"], False)
    assert hear(topic, "anna", 1) == (["bert"], False)
    assert hear(topic, "anna", 3) == (["anna"], True)


def test_large_past_values_do_not_displace_small_ones():
    halls = {str(number): "x" * 200_000 for number in range(20)}
    kept = within_limit({"camera": {"first": "y" * 500}, "hall": halls})
    assert (list(kept["camera"]), list(kept["hall"])) == (["first"], list(halls)[10:])


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize(("topic", "tags"), [(MODEL, "mac"), (SPEED, "signed")])
async def test_operators_document_outlasts_the_device_at_which_it_was_published(fleet, topic, tags):
    document = signed(fleet, "anna", topic, 1)
    async with running(fleet, "a", tags=tags) as a:
        async with running(fleet, "office", a, tags=tags) as office:
            await office.node.publish(topic, document)
            await until(lambda: a.node.retained_value(topic), "the document")
        await a.node.publish(REVOKED, pem_payload(revocations := fleet.revoke("office")))
        fleet.join("new")
        fleet.trust("new").adopt_revocations(revocations)
        async with running(fleet, "new", a, tags=tags) as new:
            await until(lambda: new.node.retained_value(topic) == document, "the document")
            await until(lambda: new.report()["counters"].get("tags_refused"), "its old messages")
            assert "refused_tags" not in [each["kind"] for each in new.report()["problems"]]

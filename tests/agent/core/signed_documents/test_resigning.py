"""An operator's documents reach every device after a change of key, and a replaced key changes nothing."""

import asyncio
import json
import shutil

import msgspec
import pytest

from flockmq.models.publishing.node_access import NodeAccess
from flockmq_agent.core.signed_documents.kinds import key_of
from flockmq_agent.core.signed_documents.own_documents import remember_setting
from flockmq_agent.core.signed_documents.resigning import is_signed_again, sign_again
from flockmq_agent.core.signed_documents.selection import read_document
from flockmq_agent.core.signed_documents.signer import Signer
from flockmq_agent.fleet.settings.publishing import SettingChange, publish_setting
from flockmq_agent.fleet.settings.setting import Setting
from flockmq_agent.models.manifest import encode_manifest
from flockmq_broker.base.runtime.wall_clock import wall_ms
from flockmq_broker.security.identity.folder import CERTIFICATE_FILE
from flockmq_broker.security.identity.member import DAY_MS, Role
from flockmq_broker.security.signing.model_envelope import KEYS_MAX
from flockmq_broker.security.signing.model_key import ModelKey
from flockmq_broker.services.credentials import pem_payload
from tests.agent.core.signed_documents.devices import running
from tests.agent.models.manifests import manifest
from tests.broker.security.identity.fleet import FleetIdentities
from tests.support.waiting import until

STOP, SPEED = "flockmq-stop", "speed"
MODEL = "flock/v1/town/model/forecast"


@pytest.fixture
def fleet(tmp_path):
    """Return a fleet with the operators `desk` and `bert`. `laptop` is a copy of the unused folder of `desk`."""
    made = FleetIdentities(tmp_path, now_ms=wall_ms() - 30 * DAY_MS)
    made.join("bert", Role.OPERATOR)
    shutil.copytree(made.join("desk", Role.OPERATOR), tmp_path / "laptop")
    return made


def topic_of(name):
    return f"flock/v1/town/setting/{name}"


async def change(fleet, folder, at, name, value, device=""):
    access = NodeAccess(at.node, fleet.directory / folder, at._parts.current)
    await publish_setting(access, SettingChange(name, json.dumps(value), device=device))


def key_in(fleet, folder):
    return ModelKey(fleet.directory / folder, wall_ms())


def rotate(fleet, times=1):
    """Rotate the key of `desk`, and return the replaced one."""
    old, key = key_in(fleet, "desk"), key_in(fleet, "desk")
    for _ in range(times):
        key.rotate(wall_ms())
    return old


def backdated(key, name, counter, value):
    made_ms, raw = wall_ms() - 20 * DAY_MS, msgspec.Raw(json.dumps(value))
    return key.sign(msgspec.json.encode(Setting("town", name, counter, made_ms, raw)), "setting")


def refusals(device):
    problems = device.report()["problems"]
    return [(each["device"], each["what"]) for each in problems if each["kind"] == "setting"]


async def has(device, name, value):
    await until(lambda: device.setting(name) == value, f"{name} = {value}")


@pytest.mark.long_cases
@pytest.mark.parametrize(
    ("folder", "rotations", "before", "after"),
    [
        ("laptop", 0, None, True),
        ("laptop", 0, True, None),
        ("desk", 1, None, True),
        ("desk", 1, True, None),
        ("desk", KEYS_MAX + 2, None, True),
        ("laptop", 2, None, True),
    ],
)
async def test_settings_reach_returning_and_new_devices(fleet, folder, rotations, before, after):
    async with running(fleet, "a") as a:
        async with running(fleet, "b", a) as b:
            await change(fleet, "desk", a, STOP, before)
            await until(lambda: "b" in a.world.snapshot().status, "its status")
            await has(b, STOP, before)
        await change(fleet, "desk", a, STOP, after)
        await change(fleet, "desk", a, SPEED, 3, device="b")
        rotate(fleet, rotations)
        await change(fleet, folder, a, "door", 1)
        async with running(fleet, "b", a) as b, running(fleet, "new", a) as new:
            await has(b, SPEED, 3)
            for device in b, new:
                await has(device, "door", 1)
                await has(device, STOP, after)
                await until(lambda at=device: not refusals(at), "no problem")


@pytest.mark.slow
async def test_two_laptops_take_turns_without_changing_the_history(fleet):
    async with running(fleet, "a") as a:
        turns = list(enumerate(["desk", "laptop", "desk", "laptop"]))
        for number, folder in turns:
            await change(fleet, folder, a, f"s{number}", number)
        async with running(fleet, "new", a) as new:
            for number, _ in turns:
                await has(new, f"s{number}", number)
        report = json.loads(a._parts.current("local/flockmq/settings")[0][1])
        assert [(each["counter"], len(each["history"])) for each in report.values()] == [(1, 1)] * 4


@pytest.mark.slow
async def test_stop_holds_although_nothing_retained_shows_the_newest_key(fleet):
    async with running(fleet, "a") as a:
        key_in(fleet, "desk")
        await change(fleet, "laptop", a, SPEED, 1)
        await change(fleet, "bert", a, SPEED, 2)
        await change(fleet, "desk", a, STOP, value=True)
        await has(a, STOP, value=True)


@pytest.mark.slow
async def test_folder_supplies_the_stop_that_the_connected_device_has_missed(fleet):
    async with running(fleet, "a") as a:
        await change(fleet, "desk", a, STOP, value=True)
    async with running(fleet, "b") as b:
        await change(fleet, "desk", b, "door", 1)
        assert b.setting(STOP) is None, "under the same key, nothing is published again"
        rotate(fleet)
        await change(fleet, "desk", b, SPEED, 1)
        await has(b, STOP, value=True)


@pytest.mark.long
async def test_refused_stop_is_a_problem_in_the_fleet_until_it_is_set_again(fleet):
    """The second laptop publishes beyond a partition, so it cannot know of the stop."""
    async with running(fleet, "a") as a:
        await change(fleet, "desk", a, STOP, value=True)
    async with running(fleet, "b") as b:
        await change(fleet, "laptop", b, SPEED, 1)
        async with running(fleet, "a", b) as a:
            what = f"the setting {STOP} is refused, so a go has no effect; a stop still applies"
            await until(lambda: refusals(a) == refusals(b) == [("b", what)], "the problem")
            await change(fleet, "desk", b, STOP, value=True)
            await has(b, STOP, value=True)
            await until(lambda: refusals(a) == refusals(b) == [], "its end")


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize("counter_step", [0, 1])
async def test_backdated_go_of_a_replaced_key_is_refused_and_not_signed_again(fleet, counter_step):
    async with running(fleet, "a") as a:
        await change(fleet, "desk", a, STOP, value=True)
        stolen, topic = rotate(fleet), topic_of(STOP)
        await change(fleet, "desk", a, STOP, value=True)
        counter = read_document(None, topic, a.node.retained_value(topic)).version.counter
        await a.node.publish(topic, backdated(stolen, STOP, counter + counter_step, None))
        await a.node.publish(topic_of(SPEED), backdated(stolen, SPEED, 1, 99))
        await until(lambda: refusals(a), "the problem")
        for folder in "desk", "laptop":
            await change(fleet, folder, a, "door", folder)
            await has(a, "door", folder)
        assert (a.setting(STOP), a.setting(SPEED)) == (True, None)
        async with running(fleet, "new", a) as new:
            await has(new, "door", "laptop")
            assert new.setting(SPEED) is None


@pytest.mark.slow
async def test_change_that_only_a_cut_off_device_has_accepted_is_not_signed_again(fleet):
    stolen = rotate(fleet)
    async with running(fleet, "a") as a:
        await change(fleet, "desk", a, "door", 1)
    async with running(fleet, "b") as b:
        await b.node.publish(topic_of(SPEED), backdated(stolen, SPEED, 1, 99))
        await has(b, SPEED, 99)
        async with running(fleet, "a", b) as a:
            await has(b, "door", 1)
            await change(fleet, "desk", b, "door", 2)
            await change(fleet, "desk", b, "door", 3)
            await has(a, "door", 3)
            assert a.setting(SPEED) is None


@pytest.mark.slow
async def test_replayed_signature_of_the_replaced_key_does_not_stay_on_the_topic(fleet):
    async with running(fleet, "a") as a:
        await change(fleet, "desk", a, STOP, value=True)
        old = a.node.retained_value(topic := topic_of(STOP))
        rotate(fleet)
        await change(fleet, "desk", a, SPEED, 1)
        new = a.node.retained_value(topic)
        assert new != old
        await a.node.publish(topic, old)
        await until(lambda: a.node.retained_value(topic) == new, "the new signature")


def renew(fleet, folder):
    (fleet.directory / folder / CERTIFICATE_FILE).write_bytes(fleet.renew("desk", wall_ms()))


@pytest.mark.slow
@pytest.mark.parametrize("folder", ["desk", "laptop"])
async def test_documents_from_before_a_renewed_certificate_are_signed_again(fleet, folder):
    old = rotate(fleet)
    data = encode_manifest(manifest(made_ms=wall_ms() - 20 * DAY_MS, expires_ms=wall_ms() + DAY_MS))
    earlier = {MODEL: old.sign(data), topic_of(STOP): backdated(old, STOP, 1, value=True)}
    async with running(fleet, "a") as a:
        for topic, payload in earlier.items():
            await a.node.publish(topic, payload)
        await has(a, STOP, value=True)
        renew(fleet, folder)
        await change(fleet, folder, a, SPEED, 1)
        async with running(fleet, "new", a) as new:
            await has(new, STOP, value=True)
        for topic, payload in earlier.items():
            assert is_signed_again(payload, a.node.retained_value(topic))


@pytest.mark.slow
async def test_missed_stop_from_before_a_renewed_certificate_gets_a_successor(fleet):
    stop = backdated(rotate(fleet), STOP, 1, value=True)
    remember_setting(fleet.directory / "desk", topic_of(STOP), stop)
    renew(fleet, "desk")
    async with running(fleet, "a") as a:
        await change(fleet, "desk", a, SPEED, 1)
        await has(a, STOP, value=True)


@pytest.mark.slow
async def test_command_that_is_cut_off_after_one_document_has_signed_the_stop(fleet, monkeypatch):
    async with running(fleet, "a") as a:
        await change(fleet, "desk", a, "door", 1)
        await change(fleet, "desk", a, STOP, value=True)
        publish, sent = a.node.publish, []

        async def publish_once(topic, *arguments, **options):
            if "/setting/" in topic:
                sent.append(topic)
                if len(sent) > 1:
                    raise ConnectionError
            return await publish(topic, *arguments, **options)

        with monkeypatch.context() as patch:
            patch.setattr(a.node, "publish", publish_once)
            with pytest.raises(ConnectionError):
                await change(fleet, "laptop", a, SPEED, 1)
        async with running(fleet, "new", a) as new:
            await until(lambda: refusals(new), "the refusal of the other setting")
            await has(new, STOP, value=True)
            await change(fleet, "laptop", a, SPEED, 1)
            await has(new, "door", 1)


@pytest.mark.slow
@pytest.mark.parametrize("value", [True, None])
async def test_stop_and_go_reach_a_returning_device_after_a_rotation_and_a_revocation(fleet, value):
    async with running(fleet, "a") as a:
        async with running(fleet, "b", a) as b:
            await change(fleet, "bert", a, STOP, not value)
            await has(b, STOP, not value)
        await change(fleet, "desk", a, STOP, value)
        await change(fleet, "laptop", a, SPEED, 1)
        await a.node.publish("flock/v1/town/revocation/town", pem_payload(fleet.revoke("desk")))
        await has(a, SPEED, None)
        async with running(fleet, "b", a) as b:
            await has(b, STOP, value)
            await until(lambda: b.setting(SPEED) is None and not refusals(b), "the withdrawal")


@pytest.mark.slow
async def test_version_keeps_its_manifest_and_other_operators_keep_their_signatures(fleet):
    data = encode_manifest(manifest(made_ms=wall_ms(), expires_ms=wall_ms() + DAY_MS))
    async with running(fleet, "a") as a:
        await a.node.publish(MODEL, key_in(fleet, "desk").sign(data))
        await change(fleet, "bert", a, SPEED, 1)
        of_bert = a.node.retained_value(topic_of(SPEED))
        await change(fleet, "laptop", a, STOP, value=True)
        assert a.node.retained_value(MODEL) == key_in(fleet, "laptop").sign(data)
        assert a.node.retained_value(topic_of(SPEED)) == of_bert


def test_backbone_gets_the_chosen_sites_documents(fleet):
    old = rotate(fleet)
    retained = {topic_of(name): backdated(old, name, 1, value=True) for name in ("door", STOP)}

    def signed_again(site):
        signer = Signer(fleet.directory / "desk", retained, at_backbone=True)
        signer.sign(topic := f"flock/v1/{site}/setting/speed", b"{}", wall_ms())
        return [key_of(at) for at, _ in asyncio.run(sign_again(signer, [topic]))]

    assert (signed_again("north"), signed_again("town")) == ([], ["door", STOP])


@pytest.mark.slow
async def test_invalid_setting_is_a_problem_and_that_of_another_device_is_not(fleet):
    stolen = rotate(fleet)
    async with running(fleet, "a") as a:
        await change(fleet, "desk", a, "door", 1)
        other = Setting("town", SPEED, 1, wall_ms(), msgspec.Raw(b"5"), device="b")
        payload = stolen.sign(msgspec.json.encode(other), "device-setting")
        await a.node.publish("flock/v1/town/device-setting/b/speed", payload)
        await a.node.publish(
            topic_of("long"), backdated(key_in(fleet, "desk"), "long", 1, "x" * 20_000)
        )
        await until(lambda: refusals(a), "the problem")
        assert refusals(a) == [("a", "the setting long is refused")]
    async with running(fleet, "a") as a:
        await until(lambda: refusals(a), "the problem after a restart")
        await change(fleet, "desk", a, "long", None)
        await until(lambda: not refusals(a), "its end")

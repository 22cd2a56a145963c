"""Rollbacks whose result is unknown."""

import asyncio
from contextlib import asynccontextmanager

import msgspec
import pytest

from flockmq.models.publishing import rollback
from flockmq.models.publishing.history import note_states, remember
from flockmq.models.publishing.lineage import Lineage
from flockmq.models.publishing.rollback import PreparedRollback, prepare_rollback
from flockmq.models.publishing.signing import SignedVersion, sign_version
from flockmq_agent.contract.errors import ModelMissing, NoDevice
from flockmq_agent.contract.local_topics import VERSIONS_TOPIC
from flockmq_agent.contract.messages import ModelStatus, decode, encode
from flockmq_agent.core.signed_documents.history import TriedVersion
from flockmq_agent.core.signed_documents.retained import FleetSnapshot
from flockmq_agent.core.signed_documents.signer import Signer
from flockmq_agent.engine.model_kinds import Kind
from flockmq_agent.engine.model_options import ModelOptions, OutputRange
from flockmq_agent.models.file_digests import digests_of, sha256_of
from flockmq_agent.models.manifest import (
    Detection,
    RolloutPolicy,
    Variant,
    encode_manifest,
)
from flockmq_broker.base.runtime.wall_clock import wall_ms
from flockmq_broker.security.identity.member import Role
from tests.agent.models.manifests import manifest
from tests.broker.security.identity.fleet import FleetIdentities

CAREFUL = RolloutPolicy(canary_share=0.3, health_window_s=600)


class Desk:
    """An operator whose fleet has one device."""

    def __init__(self, directory, monkeypatch):
        self.members = FleetIdentities(directory, now_ms=wall_ms())
        self.identity = self.members.join("desk", Role.OPERATOR)
        self.fleet = FleetSnapshot("town", "a", {})
        monkeypatch.setattr(rollback, "fetch_retained", lambda *_: asyncio.sleep(0, self.fleet))

    def __str__(self):
        return "a"

    def publish(self, version, state, **fields):
        """Publish a version; the device then reports this state about it."""
        variant = Variant(kind=Kind.TFLITE, content=digests_of(version.encode()))
        draft = manifest(version=version, variants=(variant,), rollout=CAREFUL, **fields)
        self.add(
            sign_version(draft, self.fleet, Signer(self.identity, self.fleet.retained), days=1),
            state,
        )

    def add(self, signed, state):
        remember(self.identity, signed.manifest, signed.data, None)
        digest = sha256_of(signed.data)
        status = ModelStatus(
            "forecast", signed.manifest.version, digest, digest, state, "", 0, None, {}
        )
        self.fleet.retained["flock/v1/town/model/forecast"] = signed.payload
        self.fleet.retained["flock/v1/town/model-status/a/forecast"] = encode(status)

    def roll_back(self, state="active", version=None):
        """Return the version to which a rollback returns; the device then reports this state about it."""
        prepared = asyncio.run(prepare_rollback("forecast", self, self.identity, version=version))
        self.add(prepared.earlier.signed, state)
        return prepared.earlier.signed.manifest.version

    def connect(self):
        raise NoDevice("the files are not uploaded")


@pytest.mark.slow
@pytest.mark.parametrize(
    "state", ["failed", "refused", "rolled-back", "held", "missing", "waiting"]
)
def test_rollback_returns_to_the_last_version_that_ran(tmp_path, monkeypatch, state):
    desk = Desk(tmp_path, monkeypatch)
    for version, reported in (("1", "active"), ("2", state), ("3", "watched")):
        desk.publish(version, reported)
    assert desk.roll_back() == "1"
    assert desk.roll_back("failed", version="2") == "2"
    assert desk.roll_back() == "1"


@pytest.mark.slow
def test_second_rollback_does_not_return_to_the_version_that_the_first_has_left(
    tmp_path, monkeypatch
):
    desk = Desk(tmp_path, monkeypatch)
    for version in "123":
        desk.publish(version, "active")
    assert desk.roll_back() == "2"
    desk.publish("4", "active")
    assert [desk.roll_back(), desk.roll_back()] == ["2", "1"]
    with pytest.raises(ModelMissing, match=r"no usable version older than 1; .* --to VERSION"):
        desk.roll_back()
    assert desk.roll_back(version="4") == "4"


@pytest.mark.slow
def test_rollback_does_not_return_to_the_version_whose_ranges_an_older_one_has_inherited(
    tmp_path, monkeypatch
):
    desk, clipped = Desk(tmp_path, monkeypatch), ModelOptions(ranges=(OutputRange(0, ((0, 1),)),))
    for version in "12":
        desk.publish(version, "active")
    desk.publish("3", "active", declared=clipped)
    desk.publish("2", "active", declared=clipped, ranges_are="inherited")
    assert desk.roll_back() == "1"


@pytest.mark.slow
def test_rollback_skips_a_version_that_was_rejected_the_next_time(tmp_path, monkeypatch):
    desk = Desk(tmp_path, monkeypatch)
    for version, reported in (("1", "active"), ("2", "active"), ("2", "failed"), ("3", "active")):
        desk.publish(version, reported)
    assert desk.roll_back() == "1"


@pytest.mark.slow
def test_rollback_skips_a_failed_version_that_another_operator_has_replaced(tmp_path, monkeypatch):
    desk = Desk(tmp_path, monkeypatch)
    desk.publish("1", "active")
    desk.publish("2", "failed")
    own, desk.identity = desk.identity, desk.members.join("field", Role.OPERATOR)
    desk.publish("3", "active")
    desk.identity = own
    tried = TriedVersion("2", 2, "desk", 0, "", state="failed")
    desk.fleet.retained[VERSIONS_TOPIC] = msgspec.json.encode({"forecast": [tried]})
    assert desk.roll_back() == "1"


@pytest.mark.slow
def test_rollback_names_the_versions_that_devices_rejected(tmp_path, monkeypatch):
    desk = Desk(tmp_path, monkeypatch)
    desk.publish("1", "failed")
    desk.publish("2", "active")
    with pytest.raises(ModelMissing, match=r"known versions: 1 \(failed on devices\), 2$"):
        desk.roll_back()


@pytest.mark.slow
def test_rollback_to_a_version_that_no_device_has_seen_is_possible(tmp_path, monkeypatch):
    """Devices may have been off, or without the files."""
    desk = Desk(tmp_path, monkeypatch)
    desk.publish("1", "missing")
    desk.publish("2", "active")
    assert desk.roll_back() == "1"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("state", "to", "policy"),
    [("active", "1", rollback.AT_ONCE), ("missing", "1", CAREFUL), ("active", "2", CAREFUL)],
)
def test_only_an_earlier_version_that_ran_returns_at_once(tmp_path, monkeypatch, state, to, policy):
    desk = Desk(tmp_path, monkeypatch)
    desk.publish("1", state)
    desk.publish("2", "watched")
    prepared = asyncio.run(prepare_rollback("forecast", desk, desk.identity, version=to))
    signed = prepared.earlier.signed.manifest
    assert signed.rollout == policy
    assert signed.cases_since == signed.counter, "the cases of the bad version must not stop it"


async def test_rollback_without_an_answer_says_how_to_repeat_it_safely():
    """The version may be published already, and a second plain rollback would go back further."""

    class Access:
        identity = None

        @asynccontextmanager
        async def connect(self):
            yield self

        async def subscribe(self, *_, **__):
            pass

        async def publish(self, *_, **__):
            raise NoDevice("the broker closed the connection")

    earlier = (SignedVersion(manifest(version="1"), b"", b"", Signer(None, {})), None, None)
    prepared = PreparedRollback(Access(), FleetSnapshot("town", "a", {}), earlier, 1.0, None, "")
    with pytest.raises(NoDevice) as told:
        await prepared.publish()
    assert str(told.value) == (
        "the outcome is unknown: the version was sent and may have taken effect, but the broker closed the "
        "connection; check with `flockmq model status`, or repeat this with "
        "`flockmq model rollback forecast --to 1`: without --to, it could go back one version too far"
    )


@pytest.mark.slow
@pytest.mark.parametrize(
    ("state", "flag", "consents"),
    [("active", False, True), ("missing", False, False), ("missing", True, True)],
)
def test_rollback_needs_the_flag_only_for_a_version_that_never_ran(
    tmp_path, monkeypatch, state, flag, consents
):
    desk = Desk(tmp_path, monkeypatch)
    desk.publish("1", state)
    desk.publish("2", "active")
    prepared = asyncio.run(prepare_rollback("forecast", desk, desk.identity, ignores_readers=flag))
    assert prepared.earlier.signed.manifest.has_consent == consents


@pytest.mark.slow
def test_version_that_ran_returns_at_once_although_its_last_publication_failed(
    tmp_path, monkeypatch
):
    desk = Desk(tmp_path, monkeypatch)
    for version, reported in (("1", "active"), ("2", "active"), ("1", "failed"), ("2", "active")):
        desk.publish(version, reported)
    prepared = asyncio.run(prepare_rollback("forecast", desk, desk.identity, version="1"))
    assert prepared.earlier.signed.manifest.rollout == rollback.AT_ONCE


@pytest.mark.slow
def test_operator_knows_the_versions_that_it_has_replaced_with_an_earlier_release(
    tmp_path, monkeypatch
):
    desk = Desk(tmp_path, monkeypatch)
    drafts = [manifest(version=str(counter), counter=counter) for counter in (1, 2, 3)]
    drafts[0] = msgspec.structs.replace(drafts[0], rollout=RolloutPolicy(ignores_readers=True))
    for draft in drafts:
        remember(desk.identity, draft, encode_manifest(draft), None)
    note_states(desk.identity, drafts[1], ["failed"])
    lineage = Lineage("forecast", desk.fleet, Signer(desk.identity, {}))
    assert [lineage.has_run(draft) for draft in drafts] == [True, False, False]
    signer = Signer(desk.identity, {})
    payload = signer.sign(
        topic := "flock/v1/town/model/forecast", encode_manifest(drafts[2]), wall_ms()
    )
    desk.fleet.retained[topic] = payload
    signed = sign_version(
        manifest(), desk.fleet, Signer(desk.identity, desk.fleet.retained), days=1
    )
    assert signed.manifest.earlier_consent.counter == 1


@pytest.mark.slow
def test_way_back_that_an_earlier_release_has_tried_in_vain_works_now(tmp_path, monkeypatch):
    desk = Desk(tmp_path, monkeypatch)
    for counter, (version, state) in enumerate([("1", "active"), ("2", "active"), ("1", "failed")]):
        old = manifest(version=version, counter=counter + 1)
        signer, data = Signer(desk.identity, {}), encode_manifest(old)
        payload = signer.sign("flock/v1/town/model/forecast", data, wall_ms())
        desk.add(SignedVersion(old, data, payload, signer), state)
    lineage = Lineage("forecast", desk.fleet, Signer(desk.identity, desk.fleet.retained))
    assert lineage.is_going_back(manifest(version="1"))
    prepared = asyncio.run(prepare_rollback("forecast", desk, desk.identity, version="1"))
    assert prepared.earlier.signed.manifest.rollout == rollback.AT_ONCE


@pytest.mark.slow
def test_rollback_gives_no_consent_to_a_version_that_only_a_new_robot_has_run(
    tmp_path, monkeypatch
):
    desk = Desk(tmp_path, monkeypatch)
    desk.publish("1", "active")
    desk.publish("2", "active")
    running = decode("model-status", desk.fleet.retained["flock/v1/town/model-status/a/forecast"])
    refusal = msgspec.structs.replace(running, state="failed", reason="--ignore-readers overrides")
    desk.fleet.retained["flock/v1/town/model-status/b/forecast"] = encode(refusal)
    desk.publish("3", "active")
    prepared = asyncio.run(prepare_rollback("forecast", desk, desk.identity, version="2"))
    assert not prepared.earlier.signed.manifest.has_consent
    assert desk.roll_back() == "1"


@pytest.mark.slow
def test_rollback_undoes_a_version_that_has_only_other_labels(tmp_path, monkeypatch):
    desk = Desk(tmp_path, monkeypatch)
    for version, label in (("1", "person"), ("2", "bicycle")):
        draft = manifest(version=version, detection=Detection(format="ssd", labels=(label,)))
        signer = Signer(desk.identity, desk.fleet.retained)
        desk.add(sign_version(draft, desk.fleet, signer, days=1), "active")
    assert desk.roll_back() == "1"


@pytest.mark.slow
def test_rollback_undoes_a_version_that_has_only_another_usage(tmp_path, monkeypatch):
    desk = Desk(tmp_path, monkeypatch)
    for version, rate in (("1", 16_000), ("2", 8_000)):
        draft = manifest(version=version).with_options(constants={"sr": rate})
        signer = Signer(desk.identity, desk.fleet.retained)
        desk.add(sign_version(draft, desk.fleet, signer, days=1), "active")
    assert desk.roll_back() == "1"


@pytest.mark.slow
@pytest.mark.parametrize("rolls_back", [False, True])
def test_version_at_a_device_that_was_away_follows_the_operators_last_one(
    tmp_path, monkeypatch, rolls_back
):
    desk = Desk(tmp_path, monkeypatch)
    desk.publish("1", "active")
    retained_before = dict(desk.fleet.retained)
    desk.publish("2", "active")
    desk.publish("3", "active")
    desk.fleet.retained.update(retained_before)
    if rolls_back:
        assert desk.roll_back() == "2"
    else:
        desk.publish("4", "active")
    assert Signer(None, desk.fleet.retained).highest_counter("flock/v1/town/model/forecast") == 4

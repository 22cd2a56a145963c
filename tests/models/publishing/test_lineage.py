"""Each manifest passes on which versions have run, and the last consent. The operators here have no history."""

import json

import msgspec
import pytest

from flockmq.cli.commands.model.version_notes import notes_on
from flockmq.models.publishing.lineage import EARLIER_BYTES_MAX
from flockmq_agent.contract.local_topics import VERSIONS_TOPIC
from flockmq_agent.core.signed_documents.history import TriedVersion
from flockmq_agent.engine.model_kinds import Kind
from flockmq_agent.models.cases import Case, Expectation
from flockmq_agent.models.file_digests import digests_of
from flockmq_agent.models.manifest import (
    EARLIER_MAX,
    Detection,
    TensorForm,
    Tensors,
    Variant,
    encode_manifest,
)
from flockmq_broker.api.security import write_envelope
from tests.agent.models.manifests import manifest
from tests.models.publishing.reporting_fleet import NO_CONSENT, Fleet


def driver(version, inputs="lidar", output="speed", cases=""):
    def forms(names, shape):
        return tuple(TensorForm(name=name, shape=shape, dtype="float32") for name in names.split())

    return manifest(
        version=str(version),
        variants=(Variant(kind=Kind.ONNX, content=digests_of(str(version).encode())),),
        inputs=(),
        outputs=(),
        tensors=Tensors(inputs=forms(inputs, (1, 1)), outputs=forms(output, (1, 3))),
        cases=tuple(
            Case(name=name, inputs={}, expect=(Expectation(output=output, max=1.0),))
            for name in cases.split()
        ),
    )


def detector(version, labels, format_="ssd"):
    return manifest(version=str(version), detection=Detection(format=format_, labels=tuple(labels)))


@pytest.fixture
def fleet():
    return Fleet()


def test_publishing_a_version_again_goes_back_past_every_comparison(fleet):
    fleet.publish(driver(1, cases="wall"))
    fleet.publish(driver(2))
    fleet.publish(driver(3, "lidar rock", cases="rock"))
    back = fleet.publish(driver(2))
    assert back.has_consent and back.rollout.ignores_readers
    assert back.rollout.latency_factor_max == back.rollout.error_factor_max == 0
    assert [case.name for case in back.cases] == ["wall"] and back.cases_since == back.counter
    assert back.rollout.canary_share == 0.2, "the package's own caution stays"


@pytest.mark.parametrize(
    "states",
    [["failed"], ["missing"], ["active", "rolled-back", "held"], ["active", NO_CONSENT]],
    ids=["failed", "never fetched", "only on one canary", "only on a new robot"],
)
def test_version_that_the_fleet_has_not_taken_is_no_way_back(fleet, states):
    fleet.publish(driver(1, "lidar rock"))
    fleet.publish(driver(2), *states)
    assert not fleet.publish(driver(2), *states).rollout.ignores_readers
    fleet.publish(driver(3, "lidar rock"))
    assert not fleet.publish(driver(2)).rollout.ignores_readers


def test_version_has_run_although_a_faulty_device_has_failed_it(fleet):
    fleet.publish(driver(1), "active", "failed")
    fleet.publish(driver(2, "lidar rock"))
    assert fleet.publish(driver(1)).has_consent


@pytest.mark.parametrize("state", ["active", "missing"])
def test_repeating_the_way_back_goes_back_for_the_devices_that_are_still_to_switch(fleet, state):
    fleet.publish(driver(1))
    fleet.publish(driver(2, "lidar rock"))
    assert fleet.publish(driver(1), state).rollout == fleet.publish(driver(1)).rollout


def test_repeating_the_current_version_gives_no_consent(fleet):
    """Only a device without the map may have reported so far."""
    fleet.publish(driver(1, "lidar rock"))
    fleet.publish(driver(2))
    for _ in range(2):
        assert not fleet.publish(driver(2)).rollout.ignores_readers


@pytest.mark.parametrize(
    ("again", "goes_back", "warning"),
    [
        (detector(1, ["person"]), True, ""),
        (detector(1, ["__background__", "person"]), True, ""),
        (detector(1, ["dog"]), False, "version 1 now has other labels than"),
        (detector(1, ["person"], "yolo"), False, "version 1 now has another format than"),
        (detector(3, ["person"]), False, ""),
    ],
)
def test_number_with_another_meaning_is_named_and_is_no_way_back(fleet, again, goes_back, warning):
    fleet.publish(detector(1, ["person"]))
    fleet.publish(detector(2, ["bicycle", "person"]))
    notes = "".join(notes_on(again, fleet.seen, None))
    assert warning in notes and bool(notes) == bool(warning)
    assert fleet.publish(again).has_consent == goes_back


def test_operator_at_the_backbone_learns_from_the_summary_what_has_run(fleet):
    for version, running in ((1, {"1": 3}), (2, {"1": 2, "2": 1}), (3, {"3": 3})):
        fleet.publish(driver(version), "missing")
        summary = json.dumps({"models": {"forecast": running}})
        fleet.seen.retained["flock/v1/town/summary"] = summary.encode()
    assert [old.version for old in fleet.publish(driver(4)).earlier] == ["1", "3"]


def test_first_version_of_an_earlier_release_is_known_from_the_devices_history(fleet):
    drafts = driver(1), driver(2), driver(3, "lidar rock")
    tried = [
        TriedVersion(
            draft.version, int(draft.version), "", 0, "", file=draft.variants[0].content.sha256
        )
        for draft in drafts
    ]
    fleet.seen.retained[VERSIONS_TOPIC] = msgspec.json.encode({"forecast": tried})
    current = encode_manifest(msgspec.structs.replace(drafts[2], counter=3))
    fleet.seen.retained["flock/v1/town/model/forecast"] = write_envelope(current)
    assert not fleet.publish(drafts[1], NO_CONSENT).has_consent, "it may have been refused"
    assert notes_on(drafts[0], fleet.seen, None) == []
    assert fleet.publish(drafts[0]).has_consent


def test_list_of_versions_is_bounded_and_keeps_the_latest(fleet):
    for version in range(EARLIER_MAX + 2):
        last = fleet.publish(driver(version))
    assert [old.version for old in last.earlier] == [str(n + 1) for n in range(EARLIER_MAX)]
    for version in "abc":
        labels = [f"{version}{number:09}" for number in range(EARLIER_BYTES_MAX // 24)]
        last = fleet.publish(detector(version, labels))
    assert [old.version for old in last.earlier] == ["b"]


def test_consent_reaches_a_device_that_has_missed_it_past_a_refused_version(fleet):
    first = fleet.publish(driver(1, "lidar rock tank"))
    second = fleet.publish(driver(2, "lidar tank"), consents=True)
    refused = fleet.publish(driver(3, "lidar"), NO_CONSENT)
    assert not refused.rollout.ignores_readers
    assert refused.consent_missed_by(first).inputs == ("lidar", "tank")
    fourth = fleet.publish(driver(4, "lidar tank"))
    assert fourth.consent_missed_by(first).inputs == ("lidar", "tank")
    assert fourth.consent_missed_by(second) is None
    assert not fourth.has_consent


def test_consent_does_not_cover_an_input_that_has_returned(fleet):
    first = fleet.publish(driver(1, "lidar rock"))
    fleet.publish(driver(2), consents=True)
    fleet.publish(driver(3, "lidar rock"))
    dropped = fleet.publish(driver(4))
    assert not dropped.rollout.ignores_readers
    assert dropped.consent_missed_by(first).inputs == ("lidar", "rock")


def test_earlier_devices_get_no_consent_for_an_input_that_they_are_just_taking(fleet):
    fleet.publish(driver(1), consents=True)
    fleet.publish(driver(2, "lidar rock"), "waiting")
    assert not fleet.publish(driver(3)).rollout.ignores_readers


def test_consent_for_a_version_that_has_failed_is_not_passed_on(fleet):
    first = fleet.publish(driver(1, "lidar rock"))
    fleet.publish(driver(2), "failed", consents=True)
    third = fleet.publish(driver(3))
    assert not third.rollout.ignores_readers and third.consent_missed_by(first) is None


@pytest.mark.parametrize(
    ("versions", "is_covered"),
    [
        ((driver(1), driver(2, output="pace"), driver(3, output="pace")), True),
        ((driver(1), driver(2, output="pace"), driver(3, output="rate")), False),
        ((detector(1, "abc"), detector(2, "ab"), detector(3, "bad")), True),
        ((detector(1, "abc"), detector(2, "ab"), detector(3, "a")), False),
    ],
)
def test_consent_covers_only_the_outputs_and_classes_that_it_has_dropped(
    fleet, versions, is_covered
):
    first = fleet.publish(versions[0])
    fleet.publish(versions[1], consents=True)
    third = fleet.publish(versions[2])
    assert third.may_change_outputs_of(first) == is_covered

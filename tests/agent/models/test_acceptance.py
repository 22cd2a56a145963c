"""Which manifests a device accepts: counters, keys, expiry and revocation, across restarts, and 1,000 damaged ones."""

import json
import random
import shutil
from types import SimpleNamespace

import pytest

from flockmq_agent.core.signed_documents.history import (
    OPERATORS_MAX,
    HighestCounter,
    ManifestHistory,
    OperatorKey,
    PastVersion,
)
from flockmq_agent.engine.model_kinds import Kind
from flockmq_agent.models.file_digests import digests_of
from flockmq_agent.models.manifest import Variant, encode_manifest
from flockmq_agent.models.rollout.acceptance import (
    CounterConflictError,
    ManifestRefusedError,
    ManifestValidator,
    manifest_digest,
)
from flockmq_broker.security.identity.limits import DAY_MS
from flockmq_broker.security.identity.member import Role, WallClockReading
from flockmq_broker.security.signing.model_envelope import ENVELOPE_BYTES_MAX, write_envelope
from flockmq_broker.security.signing.model_key import ModelKey
from flockmq_broker.security.signing.model_trust import ModelTrust
from flockmq_broker.topics.contract import COUNTER_MAX
from tests.agent.models.manifests import manifest
from tests.broker.security.identity.fleet import T_MS, FleetIdentities

TOPIC = "flock/v1/town/model/forecast"
DAMAGED = 1_000


@pytest.fixture(scope="module")
def fleet(tmp_path_factory):
    made = FleetIdentities(tmp_path_factory.mktemp("fleet"))
    for name in ("desk", "lab"):
        made.join(name, Role.OPERATOR)
    return made


@pytest.fixture
def device(fleet, tmp_path):
    """Return a device whose restarts, time and revocations are set by tests."""
    it = SimpleNamespace(now_ms=T_MS, revoked=set())
    authority = (fleet.directory / "ca" / "ca.pem").read_bytes()

    def boot(*, secured=True, unsigned=False, site="town"):
        trust = ModelTrust("town", authority, lambda: it.revoked) if secured else None
        memory = ManifestHistory(
            tmp_path / "manifests.json", trust.is_revoked if trust else bool, site
        )
        it.acceptance = ManifestValidator(
            TOPIC.replace("town", site),
            trust,
            memory,
            lambda: WallClockReading(it.now_ms, synchronised=True),
            (Kind.EDGETPU, Kind.TFLITE),
            unsigned=unsigned,
        )

    def refusal(payload):
        with pytest.raises(ManifestRefusedError) as refused:
            it.acceptance.accept(payload)
        return refused.value.reason

    it.boot, it.refusal, it.path = boot, refusal, tmp_path / "manifests.json"
    it.take = lambda payload: it.acceptance.accept(payload)  # noqa: PLW0108 - another one after `boot`
    boot()
    return it


@pytest.fixture
def key(fleet):
    return operator(fleet, "desk")


def operator(fleet, name):
    """Create a new model key for an operator."""
    (fleet.directory / name / "model.key").unlink(missing_ok=True)
    return ModelKey(fleet.directory / name, T_MS)


def signed(key, **changes):
    return key.sign(encode_manifest(manifest(**{"made_ms": T_MS} | changes)))


def serial_of(device, payload):
    return device.acceptance._trust.verify(TOPIC, payload).serial


def test_lower_counter_is_refused_also_after_a_restart(device, key):
    assert device.take(signed(key, counter=5)).manifest.counter == 5
    assert device.take(signed(key, counter=5)).manifest.counter == 5
    assert device.refusal(signed(key, counter=4)) == "lower counter"
    device.boot()
    assert device.refusal(signed(key, counter=4)) == "lower counter"
    assert device.take(signed(key, counter=6)).manifest.counter == 6


@pytest.mark.parametrize("former_counter", [1, 5])
def test_each_site_has_its_own_counters_and_last_good_version(device, key, former_counter):
    device.acceptance.store_good(device.take(signed(key, counter=former_counter + 1)))
    device.boot(site="swarm")
    assert device.acceptance.last_good() is None
    assert device.take(signed(key, site="swarm", counter=2)).manifest.site == "swarm"
    device.boot()
    assert device.acceptance.last_good().manifest.site == "town"
    assert device.refusal(signed(key, counter=former_counter)) == "lower counter"
    device.take(signed(key, counter=9))
    device.boot(site="swarm")
    assert device.refusal(signed(key, site="swarm", counter=1)) == "lower counter"


@pytest.fixture
def rivals(key, fleet):
    """Return manifests of two operators with counter 5, the winning one first."""
    keys = (key, operator(fleet, "lab"))
    both = (signed(each, counter=5, version=each.operator) for each in keys)
    return sorted(both, key=manifest_digest, reverse=True)


def test_same_manifest_wins_a_counter_conflict_in_any_order(device, key, rivals):
    counts, other = rivals
    device.take(other)
    device.take(counts)
    for _ in range(2):
        with pytest.raises(
            CounterConflictError, match="has the same counter, 5, and wins; publish"
        ) as conflict:
            device.take(other)
        assert conflict.value.other.payload == counts
        device.boot()
    assert device.take(counts).payload == counts
    assert device.take(signed(key, counter=6)).manifest.counter == 6


def test_last_good_manifest_from_an_older_release_wins_a_counter_conflict(device, rivals):
    """An older release did not store accepted manifests."""
    counts, other = rivals
    device.acceptance.store_good(device.take(counts))
    remembered = json.loads(device.path.read_bytes())
    del remembered["taken"]
    device.path.write_text(json.dumps(remembered))
    device.boot()
    with pytest.raises(CounterConflictError) as conflict:
        device.take(other)
    assert conflict.value.other.payload == counts


def test_failed_or_revoked_manifest_does_not_win_a_counter_conflict(device, rivals):
    counts, other = rivals
    device.acceptance.store_failed(device.take(counts), "rolled-back", "slow")
    assert device.take(other).payload == other
    assert device.take(counts).payload == counts
    device.path.unlink()
    device.boot()
    device.take(counts)
    device.revoked.add(serial_of(device, counts))
    assert device.take(other).payload == other


def test_expired_manifest_does_not_win_a_counter_conflict(device, key):
    short, long = (
        next(
            payload
            for number in range(99)
            if (
                manifest_digest(payload := signed(key, counter=5, version=f"{number}", **until))
                > "8"
            )
            is bool(until)
        )
        for until in ({"expires_ms": T_MS + DAY_MS}, {})
    )
    device.take(short)
    assert device.refusal(long) == "counter used twice"
    device.now_ms += 2 * DAY_MS
    assert device.take(long).payload == long


def test_expired_manifest_is_accepted_only_if_it_was_accepted_before(device, key):
    payload = signed(key, counter=5)
    device.take(payload)
    device.now_ms = T_MS + 31 * DAY_MS
    device.boot()
    assert device.take(payload).manifest.counter == 5
    assert device.refusal(signed(key, counter=6)) == "expired"
    assert device.take(signed(key, counter=7, expires_ms=T_MS + 40 * DAY_MS)).manifest.counter == 7


def test_superseded_key_is_refused(device, key, fleet):
    old = ModelKey(fleet.directory / "desk", T_MS)
    device.take(signed(old, counter=1))
    key.rotate(T_MS)
    device.take(signed(key, counter=2))
    device.boot()
    assert device.refusal(signed(old, counter=3)) == "superseded key"
    again = operator(fleet, "desk")
    assert again.number <= key.number
    assert device.refusal(signed(again, counter=3)) == "superseded key"
    for replaced in (old, again):
        replaced.rotate(key.number + 1)
        assert device.refusal(signed(replaced, counter=3)) == "superseded key"
    key.rotate(T_MS)
    assert device.take(signed(key, counter=3)).manifest.counter == 3


@pytest.mark.parametrize("copied", [False, True])
def test_key_made_by_a_clock_that_was_ahead_can_be_replaced(device, key, fleet, copied):
    """Either no key is left, or an older copy of the file."""
    old = ModelKey(fleet.directory / "desk", T_MS)
    key.rotate(T_MS + 30 * DAY_MS)
    last = signed(key, counter=1)
    device.take(last)
    new = old if copied else operator(fleet, "desk")
    assert device.refusal(signed(new, counter=2)) == "superseded key"
    new.supersede(TOPIC, last)
    device.take(signed(new, counter=2))
    assert device.refusal(signed(key, counter=3)) == "superseded key"


def test_any_key_of_an_operator_with_a_new_identity_is_accepted(device, fleet):
    """It helps if the key that was lost or stolen has the highest number."""
    folder = fleet.join("night", Role.OPERATOR)
    lost = ModelKey(folder, T_MS)
    lost.rotate(COUNTER_MAX)
    last = signed(lost, counter=1)
    device.take(last)
    same = operator(fleet, "night")
    same.supersede(TOPIC, last)
    assert device.refusal(signed(same, counter=2)) == "superseded key"
    fleet.revoke("night")
    device.revoked.add(serial_of(device, last))
    shutil.rmtree(folder)
    new = ModelKey(fleet.join("night", Role.OPERATOR), T_MS)
    assert device.take(signed(new, counter=1)).manifest.counter == 1


def test_later_key_replaces_a_lost_one(device, key, fleet):
    device.take(signed(key, counter=1))
    (fleet.directory / "desk" / "model.key").unlink()
    later = ModelKey(fleet.directory / "desk", T_MS + 1)
    assert device.take(signed(later, counter=2)).manifest.counter == 2


def test_revoked_operators_manifests_and_counters_are_ignored(device, key, fleet):
    """A stolen key may have signed the highest possible counter, which must not block later versions."""
    lab = operator(fleet, "lab")
    device.take(signed(lab, counter=3))
    last = signed(key, counter=2**53 - 1)
    device.take(last)
    assert device.refusal(signed(lab, counter=4)) == "lower counter"
    device.revoked.add(serial_of(device, last))
    assert device.refusal(last) == "operator revoked"
    assert device.refusal(signed(lab, counter=2)) == "lower counter"
    device.boot()
    assert device.refusal(last) == "operator revoked"
    assert device.take(signed(lab, counter=4)).manifest.counter == 4


def test_last_good_version_is_available_after_a_restart(device, key):
    assert device.acceptance.last_good() is None
    good = device.take(signed(key, counter=1))
    device.acceptance.store_good(good)
    worse = signed(key, counter=2)
    device.take(worse)
    device.revoked.add(serial_of(device, worse))
    device.now_ms = T_MS + 99 * DAY_MS
    device.boot()
    assert device.acceptance.last_good() == good


def test_crashes_before_a_version_proved_itself_do_not_count_later(device, key):
    good, next_one = device.take(signed(key, counter=1)), device.take(signed(key, counter=2))
    assert [device.acceptance.start_trial(good) for _ in range(3)] == [0, 1, 2]
    device.acceptance.store_good(next_one)
    assert device.acceptance.start_trial(good) == 3
    device.acceptance.store_good(good)
    assert device.acceptance.start_trial(good) == 0


def test_refused_manifest_does_not_raise_the_lowest_counter(device, key):
    onnx = (Variant(kind=Kind.ONNX, content=digests_of(b"graph")),)
    assert device.refusal(signed(key, counter=9, variants=onnx)) == "no variant"
    assert device.refusal(signed(key, counter=9, name="other")) == "another model's"
    assert device.refusal(signed(key, counter=9, site="city")) == "another model's"
    assert device.refusal(b" " * (ENVELOPE_BYTES_MAX + 1)) == "too large"
    assert device.refusal(b"{}") == "unreadable"
    assert device.refusal(write_envelope(encode_manifest(manifest()))) == "unsigned"
    assert device.refusal(signed(key, made_ms=T_MS - DAY_MS)) == "certificate expired"
    assert not device.path.exists()
    assert device.take(signed(key, counter=1)).variant.kind is Kind.TFLITE


def test_preferred_variant_is_selected(device, key):
    kinds = (Kind.TFLITE, Kind.EDGETPU)
    both = tuple(Variant(kind=kind, content=digests_of(kind.encode())) for kind in kinds)
    assert device.take(signed(key, variants=both)).variant.kind is Kind.EDGETPU


def test_unsigned_manifest_is_accepted_only_if_configured(device):
    payload = write_envelope(encode_manifest(manifest(counter=2, made_ms=T_MS)))
    device.boot(secured=False)
    assert device.refusal(payload) == "unsigned"
    device.boot(secured=False, unsigned=True)
    assert device.take(payload).manifest.counter == 2
    lower = write_envelope(encode_manifest(manifest(counter=1, made_ms=T_MS)))
    assert device.refusal(lower) == "lower counter"
    assert device.refusal(write_envelope(b'{"counter":3}')) == "unreadable"


def test_key_that_was_replaced_for_a_setting_counts_for_no_model(device, key, fleet):
    """An operator's key signs both."""
    old = key.sign(encode_manifest(manifest(made_ms=T_MS)))
    key.rotate(T_MS)
    setting = {"site": "city", "name": "speed", "counter": 1, "made_ms": T_MS, "value": 5}
    device.acceptance._trust.verify(
        "flock/v1/city/setting/speed", key.sign(json.dumps(setting).encode(), "setting")
    )
    assert device.refusal(old) == "superseded key"
    device.revoked.add(serial_of(device, signed(key)))
    assert device.refusal(signed(key)) == "operator revoked"
    assert device.take(signed(operator(fleet, "lab"), counter=1))


def test_manifest_that_cannot_be_stored_is_refused(device, key, monkeypatch):
    file = device.acceptance._history._file._file
    monkeypatch.setattr(file, "path", device.path / "nowhere" / "x")
    assert device.refusal(signed(key, counter=3)) == "not stored"
    monkeypatch.undo()
    assert device.take(signed(key, counter=1)).manifest.counter == 1


def test_damaged_history_file_is_renamed(device, key):
    device.take(signed(key, counter=5))
    device.path.write_bytes(b"\xff{")
    device.boot()
    assert device.take(signed(key, counter=1)).manifest.counter == 1
    assert device.path.with_name("manifests.json.damaged-1").read_bytes() == b"\xff{"


def test_number_of_remembered_operators_is_limited(device, key):
    memory = device.acceptance._history
    keys = {}
    for number in range(OPERATORS_MAX + 9):
        keys[f"o-{number}"] = OperatorKey(1, bytes(32), number)
        version = PastVersion("1", 1, f"o-{number}", 0, "a")
        memory.store_accepted("forecast", HighestCounter(1, "a", number), keys, b"", version)
    assert len(memory._history.keys) == len(memory._history.floors["forecast"])
    assert len(memory._history.keys) == OPERATORS_MAX


@pytest.mark.slow
def test_damaged_manifests_are_refused_and_change_nothing(device, key):
    """Bytes are changed, removed, doubled or moved; manifests are truncated or spliced."""
    chance = random.Random(7)
    key.rotate(T_MS)
    good = signed(key, counter=3)
    device.take(good)
    before = device.path.read_bytes()
    other = signed(key, counter=4, version="2")
    reasons = set()
    for number in range(DAMAGED):
        spoilt = damage(chance, good if number % 2 else other, good)
        if spoilt in (good, other):
            continue
        reasons.add(device.refusal(spoilt))
    assert device.path.read_bytes() == before
    assert {"unreadable", "wrong signature"} <= reasons
    assert device.take(other).manifest.version == "2"


def damage(chance, payload, second):
    at = chance.randrange(len(payload))
    length = chance.choice((1, 1, 1, 2, 8, 64))
    match chance.randrange(7):
        case 0:
            flipped = payload[at] ^ 1 << chance.randrange(8)
            return payload[:at] + bytes((flipped,)) + payload[at + 1 :]
        case 1:
            return payload[:at]
        case 2:
            return payload[:at] + payload[at + length :]
        case 3:
            return payload[:at] + payload[at : at + length] + payload[at:]
        case 4:
            return payload[:at] + chance.randbytes(length) + payload[at + length :]
        case 5:
            digits = bytes(chance.choice(b"0123456789abcdefABCDEF+/=") for _ in range(length))
            return payload[:at] + digits + payload[at + length :]
        case _:
            return payload[:at] + second[at:][:length] + payload[at + length + 1 :]

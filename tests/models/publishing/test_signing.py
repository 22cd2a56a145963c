"""Signs versions when the fleet knows a later model key than the operator's folder has."""

from flockmq.models.publishing.signing import sign_version
from flockmq_agent.core.signed_documents.retained import FleetSnapshot
from flockmq_agent.core.signed_documents.signer import Signer
from flockmq_agent.models.manifest import encode_manifest
from flockmq_broker.base.runtime.wall_clock import wall_ms
from flockmq_broker.security.identity.folder import AUTHORITY_FILE, MODEL_KEY_FILE
from flockmq_broker.security.identity.limits import DAY_MS
from flockmq_broker.security.identity.member import Role
from flockmq_broker.security.signing.model_key import ModelKey
from flockmq_broker.security.signing.model_signature import verify_manifest
from tests.agent.models.manifests import manifest
from tests.broker.security.identity.fleet import FleetIdentities


def test_lost_key_is_replaced_under_a_higher_number(tmp_path):
    """The lost one was made by a clock that was ahead, and signed the version of another model."""
    now_ms = wall_ms()
    identity = FleetIdentities(tmp_path, now_ms=now_ms).join("desk", Role.OPERATOR)
    lost = ModelKey(identity, now_ms + 30 * DAY_MS)
    other = encode_manifest(manifest(name="other", made_ms=now_ms, expires_ms=now_ms + DAY_MS))
    fleet = FleetSnapshot("town", "a", {"flock/v1/town/model/other": lost.sign(other)})
    (identity / MODEL_KEY_FILE).unlink()

    def keys_of_next_version():
        signed = sign_version(manifest(), fleet, Signer(identity, fleet.retained), days=1)
        topic, authority = "flock/v1/town/model/forecast", (identity / AUTHORITY_FILE).read_bytes()
        fleet.retained[topic] = signed.payload
        return verify_manifest(signed.payload, topic, "town", authority).keys

    keys = keys_of_next_version()
    assert [number for number, _ in keys] == [lost.number + 1]
    assert keys_of_next_version() == keys

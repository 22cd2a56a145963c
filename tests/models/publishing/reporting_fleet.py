"""The retained values of a fleet whose devices report a given state for each published version."""

from flockmq.models.publishing.history import remember
from flockmq.models.publishing.signing import sign_package
from flockmq_agent.contract.messages import ModelStatus, encode
from flockmq_agent.core.signed_documents.retained import FleetSnapshot
from flockmq_agent.core.signed_documents.signer import Signer
from flockmq_agent.models.file_digests import sha256_of
from flockmq_agent.models.manifest import (
    read_manifest,
)

NO_CONSENT = "wrong shape: it no longer takes inputs.rock; --ignore-readers overrides this"


class Fleet:
    def __init__(self):
        self.seen = FleetSnapshot("town", "a", {})
        self.identity = None

    def publish(self, draft, *states, consents=False, files=None):
        """Publish a version, and return its manifest. Each device then reports a state, or `NO_CONSENT`."""
        options = {"ignores_readers": True} if consents else {}
        signer = Signer(self.identity, self.seen.retained)
        signed = sign_package(draft, files, options, self.seen, signer, days=1)
        if self.identity:
            remember(self.identity, signed.manifest, signed.data, None)
        digest = sha256_of(signed.data)
        self.seen.retained[f"flock/v1/town/model/{draft.name}"] = signed.payload
        for device, state in enumerate(states or ["active"]):
            outcome = ("failed", state) if state == NO_CONSENT else (state, "")
            status = ModelStatus(draft.name, draft.version, digest, digest, *outcome, 0, None, {})
            self.seen.retained[f"flock/v1/town/model-status/r{device}/{draft.name}"] = encode(
                status
            )
        return read_manifest(signed.data)

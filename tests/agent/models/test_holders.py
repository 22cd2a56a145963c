"""Which devices are asked for a file that no neighbour has."""

from types import SimpleNamespace

from flockmq_agent.contract.messages import ModelStatus
from flockmq_agent.models.file_digests import sha256_of
from flockmq_agent.models.manager import DeviceModels, find_holders
from flockmq_agent.models.manifest import encode_manifest
from flockmq_broker.security.signing.model_envelope import write_envelope
from tests.agent.models.manifests import STAGES, manifest

PUBLISHED = encode_manifest(manifest(stages=STAGES))
WHOLE, SEE = manifest().variants[0].content.sha256, STAGES[0].id


def status(sha256, state="active", published=PUBLISHED):
    return ModelStatus(
        name="forecast",
        version="1.0",
        manifest=sha256_of(published),
        sha256=sha256,
        state=state,
        reason="",
        running="1.0",
        refused={},
        at_ms=1,
    )


def test_devices_that_run_a_version_are_asked_for_stages_that_nobody_runs():
    payloads = [b"noise", write_envelope(PUBLISHED)]
    statuses = [("a", status(WHOLE)), ("b", status(WHOLE, "missing")), ("c", status(WHOLE))]
    assert find_holders(SEE, statuses, payloads) == ["a", "c"]
    assert find_holders(SEE, [*statuses, ("d", status(SEE))], payloads) == ["d"]
    assert find_holders("f" * 64, statuses, payloads) == []
    older = [("a", status(WHOLE, published=b"an older manifest"))]
    assert find_holders(SEE, older, payloads) == []


def test_devices_where_a_version_failed_are_asked_if_no_other_has_it():
    payloads = [write_envelope(PUBLISHED)]
    statuses = [("a", status(WHOLE, "failed")), ("b", status(WHOLE, "missing"))]
    assert find_holders(WHOLE, statuses, payloads) == ["a"]
    assert find_holders(WHOLE, [*statuses, ("c", status(WHOLE))], payloads) == ["c"]


def test_only_devices_that_are_alive_are_asked():
    found = {("a", "forecast"): status(WHOLE), ("b", "forecast"): status(WHOLE)}
    world = SimpleNamespace(model_status=found, alive=lambda _: ("b",))
    models = SimpleNamespace(
        _world=SimpleNamespace(snapshot=lambda: world),
        _local_device=SimpleNamespace(node=None),
        _followers={},
    )
    assert DeviceModels._holders(models, WHOLE) == ["b"]

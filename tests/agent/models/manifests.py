"""Builds manifests for tests."""

from flockmq_agent.engine.model_kinds import Kind
from flockmq_agent.models.file_digests import digests_of
from flockmq_agent.models.manifest import (
    Manifest,
    RolloutPolicy,
    Sample,
    Stage,
    Tensor,
    Variant,
)

MADE_MS = 1_900_000_000_000
DAY_MS = 86_400_000

TAKEN = Tensor(name="x", shape=(1, 4), dtype="int8", scale=0.5, zero_point=-3)
CROSSING = Tensor(name="h", shape=(1, 2), dtype="int8", scale=0.25)
GIVEN = Tensor(name="y", shape=(1, 3), dtype="float32")


def stage(name, taken, given, **changes):
    """Return a stage with one variant."""
    fields = {
        "variants": (Variant(kind=Kind.TFLITE, content=digests_of(name.encode())),),
        "sample": Sample(low=0, high=1, expected=(0.5,) * given.values, tolerance=0.1),
    }
    return Stage(name=name, input=taken, output=given, **fields | changes)


STAGES = (stage("see", TAKEN, CROSSING), stage("decide", CROSSING, GIVEN))


def manifest(**changes):
    """Return a manifest of a model with one variant, input (1, 4) and output (1, 3)."""
    fields = {
        "site": "town",
        "name": "forecast",
        "version": "1.0",
        "counter": 1,
        "made_ms": MADE_MS,
        "expires_ms": MADE_MS + 30 * DAY_MS,
        "task": "congestion 30 s ahead",
        "inputs": (TAKEN,),
        "outputs": (GIVEN,),
        "variants": (Variant(kind=Kind.TFLITE, content=digests_of(b"weights")),),
        "sample": Sample(low=0, high=1, seed=7, expected=(0.5, 1.5, -2.0), tolerance=0.1),
        "rollout": RolloutPolicy(canary_share=0.2, health_window_s=60, error_share_max=0.01),
    }
    return Manifest(**fields | changes)

"""Fusion's formulas for 2x2 matrices agree with numpy's linear algebra, on ellipses in any direction."""

import numpy as np
import pytest

from flockmq_agent.contract.payloads.floor import Track
from flockmq_agent.world.floor.fusion import (
    AGREEMENT_MAX,
    NEW_VELOCITY_WEIGHT,
    VELOCITY_GAP_MPS,
    ObservedTrack,
    clusters,
    fuse,
)
from flockmq_agent.world.floor.objects import object_of
from tests.agent.world.floor.reports import FRAME, NOW_NS

CERTAIN = 1e-9 * np.eye(2)


def ellipse(random):
    root = random.normal(size=(2, 2))
    return root @ root.T + 0.05 * np.eye(2)


def observed(name, place, covariance, velocity=(0, 0), *, vv=0.1, age_s=0.0, state="seen"):
    """Return a track that reaches `place` at NOW_NS."""
    (xx, xy), (_, yy) = covariance
    position = tuple(np.array(place) - age_s * np.array(velocity))
    track = Track("1-a", "person", position, tuple(velocity), (xx, xy, yy, vv), state)
    return ObservedTrack(name, "", name, track, NOW_NS - round(age_s * 1e9), NOW_NS)


def weighted_mean(weights, values):
    return np.linalg.solve(weights.sum(axis=0), np.einsum("nij,nj->i", weights, values))


@pytest.mark.parametrize("count", [1, 2, 3, 5])
def test_estimate_is_the_mean_weighted_by_inverse_covariance(count):
    random = np.random.default_rng(count)
    covariances = np.array([ellipse(random) for _ in range(count)])
    places, velocities = random.normal(size=(2, count, 2))
    variances, ages_s = random.uniform(0.1, 1, (2, count))
    observed_tracks = [
        observed(
            f"d{n}",
            places[n],
            covariances[n],
            velocities[n],
            vv=variances[n],
            age_s=ages_s[n],
            state="seen" if n else "new",
        )
        for n in range(count)
    ]
    found, weights = fuse(observed_tracks, NOW_NS), np.linalg.inv(covariances)
    covariance = np.linalg.inv(weights.sum(axis=0))
    assert (found.x, found.y) == pytest.approx(weighted_mean(weights, places))
    assert found.covariance == pytest.approx(covariance[np.triu_indices(2)])
    error_m = object_of("1-a", FRAME, observed_tracks, found, NOW_NS).error_m
    assert error_m**2 == pytest.approx(np.linalg.eigvalsh(covariance).max())
    weights[0] *= NEW_VELOCITY_WEIGHT
    assert (found.vx, found.vy) == pytest.approx(weighted_mean(weights, velocities))
    assert found.velocity_variance == variances.min()


@pytest.mark.parametrize(("share", "count"), [(0.99, 1), (1.01, 2)])
def test_track_is_split_off_just_beyond_its_own_ellipse(share, count):
    random = np.random.default_rng(0)
    for _ in range(10):
        covariance, (place, way, velocity) = ellipse(random), random.normal(size=(3, 2))
        drifted = covariance + 2.0 * 0.5**2 * np.eye(2)
        way *= share * np.sqrt(AGREEMENT_MAX / (way @ np.linalg.solve(drifted, way)))
        off = observed("b", place + way, covariance, velocity, vv=2.0, age_s=0.5)
        assert len(clusters([observed("a", place, CERTAIN), off], NOW_NS)) == count


@pytest.mark.parametrize(("share", "count"), [(0.99, 1), (1.01, 2)])
def test_track_is_split_off_just_beyond_the_gap_in_velocity(share, count):
    gap_mps = share * np.sqrt(VELOCITY_GAP_MPS**2 + AGREEMENT_MAX * 0.5)
    off = observed("b", (0, 0), np.eye(2), (1 + 0.6 * gap_mps, 2 - 0.8 * gap_mps), vv=0.5)
    assert len(clusters([observed("a", (0, 0), CERTAIN, (1, 2)), off], NOW_NS)) == count

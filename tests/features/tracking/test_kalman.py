"""The filter in plain floats gives what the textbook's matrix equations give."""

import numpy as np
import pytest

from flockmq.features.tracking.kalman import ConstantVelocityFilter, mahalanobis


def entries(matrix):
    return matrix[0, 0], matrix[0, 1], matrix[1, 1]


def test_the_filter_agrees_with_the_matrix_equations():
    random = np.random.default_rng(1)
    tested = ConstantVelocityFilter(1.0, 2.0, (0.5, 0.2, 0.3), 0.4, -0.6, 2.0)
    state = np.array([1.0, 2.0, 0.4, -0.6])
    covariance = np.diag([0.5, 0.3, 2.0, 2.0])
    covariance[0, 1] = covariance[1, 0] = 0.2
    for _ in range(30):
        seconds, noise = random.uniform(0, 2, 2)
        motion = np.kron([[1, seconds], [0, 1]], np.eye(2))
        spread = [[seconds**3 / 3, seconds**2 / 2], [seconds**2 / 2, seconds]]
        state = motion @ state
        covariance = motion @ covariance @ motion.T + noise * np.kron(spread, np.eye(2))
        tested.predict(seconds, noise)

        measured, root = random.normal(size=2), random.normal(size=(2, 2))
        error = root @ root.T
        gain = covariance[:, :2] @ np.linalg.inv(covariance[:2, :2] + error)
        state = state + gain @ (measured - state[:2])
        covariance = covariance - gain @ covariance[:2]
        tested.update(*measured, entries(error))

        assert (tested.x, tested.y, tested.vx, tested.vy) == pytest.approx(state)
        assert tested.covariance == pytest.approx(entries(covariance))
        assert tested.velocity_variance == pytest.approx(np.trace(covariance[2:, 2:]) / 2)


def test_an_offset_along_the_error_ellipse_is_nearer_than_one_across_it():
    assert mahalanobis(1, 1, (2, 1, 2)) == pytest.approx(2 / 3)
    assert mahalanobis(1, -1, (2, 1, 2)) == pytest.approx(2)

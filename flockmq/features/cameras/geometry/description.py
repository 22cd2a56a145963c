"""Describes a calibration, so that a user can judge it. This module does no I/O."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

import numpy as np

from flockmq.features.cameras.geometry.fitting import fit_camera
from flockmq.features.cameras.geometry.ground import floor_grid
from flockmq.features.cameras.geometry.point_checks import calibration_warning, residuals_m

if TYPE_CHECKING:
    from flockmq.features.cameras.geometry.fitting import Pairs
    from flockmq_agent.core.interfaces.images import Intrinsics

HEIGHT_ERROR_MAX: Final = 0.15
"""A height that is less certain than this fraction is not worth a comparison with a tape."""


def described(pairs: Pairs, lens: Intrinsics | None, aspect: float | None) -> dict[str, Any]:
    """Return the `grid` on the floor, and the `fit` in sentences, of pairs that have no flaw."""
    points, camera = np.array(pairs, np.float64), fit_camera(pairs, lens, aspect).camera
    residuals = ", ".join(f"{residual_m:.2f}" for residual_m in residuals_m(points, camera))
    sentences = [
        f"The floor points are off by {residuals} m, in the order in which they are listed."
    ]
    if camera.height_error <= HEIGHT_ERROR_MAX:
        x, y, height = camera.position
        sentences.append(f"The camera is at x = {x:z.1f}, y = {y:z.1f}, and {height:.1f} m high.")
    if len(pairs) < 6 and lens is None:
        sentences.append("So few points can hide a mistake; give six or more.")
    if warning := calibration_warning(pairs, lens, camera):
        sentences.append(f"The floor {warning}.")
    return {"grid": floor_grid(camera, points[:, 2:]), "fit": " ".join(sentences)}

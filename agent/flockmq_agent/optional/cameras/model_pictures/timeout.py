"""Gives a model's picture input the same frame timeout on a device and in `flockmq model try`."""

from __future__ import annotations

import math

from flockmq_agent.core.config.tables.inputs import CameraInput, ObjectsInput, PicturesInput
from flockmq_agent.optional.cameras.capture.arrivals import Arrivals
from flockmq_agent.optional.cameras.sight.repeats import allowed_pause_ms


def arrivals_for(config: CameraInput | PicturesInput | ObjectsInput) -> Arrivals:
    """Return the arrivals of an input, which may slow down as far as its keys allow."""
    if isinstance(config, ObjectsInput):
        return Arrivals()
    frames_per_s = config.frames_per_s if isinstance(config, CameraInput) else math.inf
    return Arrivals(frames_per_s, allowed_pause_ms(config.frozen_ms))

"""Gives a model's picture input the same frame timeout on a device and in `flockmq model try`."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING

from msgspec.structs import replace

from flockmq.features.cameras.capture.arrivals import Arrivals
from flockmq.features.cameras.sight.repeats import allowed_pause_ms
from flockmq_agent.core.config.own_sensors import frozen_ms_for
from flockmq_agent.core.config.tables.inputs import CameraInput, ObjectsInput, PicturesInput

if TYPE_CHECKING:
    from flockmq_agent.inference.local.picture_input import PictureSource
    from flockmq_agent.world.evidence.own_sources import OwnSensors


def with_timeout(
    source: PictureSource, sensors: OwnSensors | None
) -> CameraInput | PicturesInput | ObjectsInput:
    """Return the keys of an input, with a robot's default for `frozen_ms` if there are `sensors`."""
    config = source.config
    if sensors is None or isinstance(config, ObjectsInput) or config.frozen_ms:
        return config
    return replace(config, frozen_ms=frozen_ms_for(sensors, source.source_name))


def arrivals_for(config: CameraInput | PicturesInput | ObjectsInput) -> Arrivals:
    """Return the arrivals of an input, which may slow down as far as its keys allow."""
    if isinstance(config, ObjectsInput):
        return Arrivals()
    frames_per_s = config.frames_per_s if isinstance(config, CameraInput) else math.inf
    return Arrivals(frames_per_s, allowed_pause_ms(config.frozen_ms))

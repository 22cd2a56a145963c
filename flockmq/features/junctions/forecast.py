"""Features of the traffic forecaster on a device. `make` is the default of `[model] features`."""

from __future__ import annotations

import json
import time
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import numpy as np

from flockmq.features.junctions.features import (
    APPROACHES,
    HORIZON_S,
    PHASES,
    FeatureWindow,
    JunctionSecond,
)
from flockmq_agent.contract.errors import ModelMissing
from flockmq_agent.contract.payloads.junction import JunctionReading, as_junction
from flockmq_agent.core.interfaces.features import Features, Judge, Judged
from flockmq_agent.core.interfaces.sensor import SENSOR_NAME
from flockmq_agent.core.optional_names.default_application import DATA_FOLDER
from flockmq_broker.api.runtime import get_logger, read_text
from flockmq_broker.api.topics import TopicError, sensor_topic

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from flockmq_agent.core.interfaces.backend import FloatArray
    from flockmq_agent.core.interfaces.sensor import Observation
    from flockmq_agent.world.snapshot import Snapshot

__all__ = ["Features", "Judge", "Judged", "TrafficFeatures", "make"]

logger = get_logger(__name__)

OPTIONS: Final = ("junction", "network")
NETWORK_BYTES_MAX: Final = 4 * 1024 * 1024
"""Maximum size of a road network file: a thousand times the size of the shipped network."""
STALE_S: Final = 5.0
"""Trace seconds after which a neighbour's reading is outdated: a sixth of the horizon. An estimate."""


class TrafficFeatures:
    """The last minute of a junction and of the junctions upstream of it."""

    horizon_s = float(HORIZON_S)

    def __init__(self, upstream: list[str | None]) -> None:
        self._upstream = [name for name in upstream if name is not None]
        remote_junctions = [name.split("/") for name in self._upstream if name.count("/") == 1]
        self.topics_of_other_sites = [
            sensor_topic(site=site, device=device, name=SENSOR_NAME)
            for site, device in remote_junctions
        ]
        """Topics of upstream junctions at remote sites, which the road network names like `north/j-6-1`."""
        self._window = FeatureWindow(upstream)
        self._oldest_ns: int | None = None

    def note(self, observation: Observation, world: Snapshot) -> bool:
        """Add a second to the window; an upstream junction without a recent reading counts as unknown."""
        own = observation.reading
        if not isinstance(own, JunctionReading):
            return False
        if len(own.vehicles) != APPROACHES:
            raise ValueError(
                f"the forecaster needs {APPROACHES} approaches, but the reading has {len(own.vehicles)}; list "
                "four in approaches of the camera"
            )
        neighbours: dict[str, JunctionSecond | None] = {}
        self._oldest_ns = None
        tick_s = own.tick_s
        for name in self._upstream:
            heard = world.all_readings.get((name, SENSOR_NAME))
            if heard is None or (reading := as_junction(heard.message)) is None:
                continue
            if abs(tick_s - reading.tick_s) > STALE_S:
                continue
            if not _is_junction(reading):
                continue  # a camera, say, which counts other approaches
            neighbours[name] = _junction_second(reading)
            self._oldest_ns = min(heard.heard_ns, self._oldest_ns or heard.heard_ns)
        self._window.push(int(tick_s), _junction_second(own), neighbours)
        return True

    def outcome(self, observation: Observation) -> Sequence[float]:
        """Return the standing vehicles per approach."""
        reading = observation.reading
        assert isinstance(reading, JunctionReading), "note() accepted it"
        return reading.standing

    def fill(self, into: FloatArray) -> None:
        """Write the window, oldest second first."""
        self._window.write_into(into)

    def doubt(self, output: FloatArray) -> float:
        """Return the uncertainty of a forecast: the error of a count grows with its square root."""
        return float(np.sqrt(np.maximum(output, 0)).sum())

    def state_age_ns(self) -> int:
        """Return the age of the oldest upstream reading used."""
        return 0 if self._oldest_ns is None else time.monotonic_ns() - self._oldest_ns


def _is_junction(reading: JunctionReading) -> bool:
    sizes = {len(reading.standing), len(reading.vehicles), len(reading.speed_mps)}
    return sizes == {APPROACHES} and reading.phase < PHASES


def _junction_second(reading: JunctionReading) -> JunctionSecond:
    return JunctionSecond(reading.phase, reading.standing, reading.vehicles, reading.speed_mps)


def make(device: str, options: Mapping[str, Any]) -> TrafficFeatures:
    """Create the features of a junction in the road network.

    Args:
        device: The device's id.
        options: `junction` (default: the device's id), `network` (path of a network.json; default: the one that
            ships).

    Raises:
        ModelMissing: There is no such network or junction.
    """
    for unknown in sorted(options.keys() - OPTIONS):
        logger.warning(
            "[model.options]: %s is unknown and ignored; known keys: %s",
            unknown,
            ", ".join(OPTIONS),
        )
    junction = str(options.get("junction", device))
    path = Path(str(options.get("network") or DATA_FOLDER / "recordings" / "network.json"))
    try:
        text = read_text(path, "the road network", bytes_max=NETWORK_BYTES_MAX)
        junctions = json.loads(text)["junctions"]
        rows = {row["id"]: [a["upstream"] for a in row["approaches"]] for row in junctions}
    except OSError as error:
        raise ModelMissing(f"the road network {path} cannot be read: {error.strerror}") from None
    except (ValueError, TypeError, KeyError) as error:
        raise ModelMissing(f"{path} is not a road network: {error}") from None
    if junction not in rows:
        raise ModelMissing(
            f"{path} has no junction {junction}; set junction in [model.options] to one of: {', '.join(rows)}; a "
            "model of your own needs inputs or features in [model]"
        )
    try:
        return TrafficFeatures(rows[junction])
    except TopicError as error:
        raise ModelMissing(f"{path}: an upstream junction of {junction}: {error}") from None

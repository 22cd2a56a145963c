"""Measures forecasters as the device runs them: int8, window by window, through the device's backend.

Everything is the mean absolute error in vehicles, over junctions, approaches and windows. Windows
are `STRIDE_S` apart, which no signal cycle is a multiple of.
"""

from collections.abc import Callable, Sequence

import numpy as np
import numpy.typing as npt

from flockmq.features.junctions.features import (
    APPROACHES,
    BLOCK_CHANNELS,
    HISTORY_S,
    HORIZON_S,
    OWN_CHANNELS,
    PHASES,
    VEHICLES_SCALE,
)
from flockmq_agent.engine.runtimes.tflite import find_runtime
from tools.forecaster.cities import City
from tools.forecaster.network import alone_rows

STRIDE_S = 7

Array = npt.NDArray[np.float32]
Forecast = Callable[[Array], Array]


def runner(model: bytes, *, alone: bool = False) -> Forecast:
    """Return a function from windows (n, HISTORY_S, CHANNELS) to forecasts (n, 4).

    Args:
        model: A `.tflite` file's bytes.
        alone: It takes no upstream channels.
    """
    backend = find_runtime().load(model, 1)

    def forecast(rows: Array) -> Array:
        given = alone_rows(rows) if alone else rows
        found = [backend.invoke(window[np.newaxis, :, np.newaxis, :]) for window in given]
        return np.concatenate(found)

    return forecast


def hide(city: City, known: set[str]) -> City:
    """Return the city as seen by a fleet in which only the `known` junctions publish readings."""
    rows = city.rows.copy().reshape(*city.rows.shape[:2], APPROACHES, BLOCK_CHANNELS)
    for number, upstream in enumerate(city.upstream):
        for approach, name in enumerate(upstream):
            if name not in known:
                rows[number, :, approach, OWN_CHANNELS:] = 0.0
    return City(city.junctions, city.upstream, rows.reshape(city.rows.shape), city.standing)


def delay(city: City, late_s: int) -> City:
    """Return the city with the neighbours' readings delayed by `late_s`."""
    rows = city.rows.copy().reshape(*city.rows.shape[:2], APPROACHES, BLOCK_CHANNELS)
    rows[:, late_s:, :, OWN_CHANNELS:] = rows[:, :-late_s, :, OWN_CHANNELS:].copy()
    return City(city.junctions, city.upstream, rows.reshape(city.rows.shape), city.standing)


def persistence(rows: Array) -> Array:
    """Forecast no change (the persistence baseline), by unscaling each block's first own standing channel."""
    blocks = rows[:, -1].reshape(len(rows), APPROACHES, BLOCK_CHANNELS)
    return blocks[:, :, PHASES] * np.float32(VEHICLES_SCALE)


def errors(
    forecast: Forecast,
    city: City,
    junctions: Sequence[str] | None = None,
) -> Array:
    """Return the absolute errors in vehicles, shape (junctions, windows, 4).

    Args:
        forecast: Maps windows to numbers of vehicles.
        city: The ground truth.
        junctions: The junctions to evaluate; None for all.
    """
    newest = np.arange(HISTORY_S - 1, city.seconds - HORIZON_S, STRIDE_S)
    seconds = newest[:, np.newaxis] + np.arange(1 - HISTORY_S, 1)
    found = []
    for number, name in enumerate(city.junctions):
        if junctions is None or name in junctions:
            said = forecast(city.rows[number][seconds])
            found.append(np.abs(said - city.standing[number][newest + HORIZON_S]))
    return np.stack(found)


def last_cycle_errors(city: City) -> Array:
    """Return the absolute errors of forecasting the value of one signal cycle earlier; shaped as in `errors`.

    This baseline is stronger than persistence, because the horizon is about half a cycle, in which red becomes green.
    The cycle length is estimated from the whole run, which is a small advantage.
    """
    target = np.arange(HISTORY_S - 1, city.seconds - HORIZON_S, STRIDE_S) + HORIZON_S
    found = []
    for rows, standing in zip(city.rows, city.standing, strict=True):
        begins = np.flatnonzero(np.diff(rows[:, 0]) > 0)  # starts of north-south green
        cycle_s = round(float(np.median(np.diff(begins))))
        found.append(np.abs(standing[target - cycle_s] - standing[target]))
    return np.stack(found)


def with_upstream(city: City) -> npt.NDArray[np.bool_]:
    """Return a mask of the approaches that have a junction upstream; shape (junctions, 1, 4)."""
    return np.array([[[name is not None for name in sides]] for sides in city.upstream])

"""The simulation of the closed loop, for sweeps and the command line."""

from __future__ import annotations

from typing import Final

from sim.driving.checker import QUESTIONS
from sim.loop.plan import FAULTS
from sim.loop.report import as_json, as_text, summary
from sim.loop.simulation import simulate
from sim.runs.simulator import Simulator

__all__ = ["LOOP"]

MUST_HAPPEN: Final = (
    *(f"asked: {question}" for question in QUESTIONS),
    *(f"fault: {kind}" for kind in FAULTS),
)

LOOP: Final = Simulator(simulate, lambda _: iter(()), 0, MUST_HAPPEN, as_text, as_json, summary)
"""A failed run is not shrunk: without one of its faults, the robots are soon elsewhere and meet other people."""

"""The reasons for which a camera is blind, or does not see its ground."""

from __future__ import annotations

from typing import Final, NamedTuple

RECOVERY_NS: Final = 500_000_000
"""How long a fault outlasts its last frame, so that a flickering light does not start and stop a robot."""
EXAMINE_NS: Final = 500_000_000
"""The time between two examinations of a steady picture, each of which takes over a millisecond."""


class Fault(NamedTuple):
    """One reason, in the words of `flockmq status`."""

    state: str
    why: str
    do: str


SILENT: Final = Fault("silent", "no frames are arriving", "check its power, cable and address")
TOO_SLOW: Final = Fault(
    "too slow",
    "it has slowed down to one frame in {:.1f} s",
    "check its link, its load and the light; it recovers when it speeds up. To accept this rate, set frozen_ms "
    "well above that interval, and restart the device",
)
NO_DETECTOR: Final = Fault(
    "without its detector", "its frames get no results", "check its detector"
)
DARK: Final = Fault("dark", "its image is nearly black", "switch a light on, or uncover its lens")
DAZZLED: Final = Fault(
    "dazzled", "much of its image is white", "shade its lens, or shorten its exposure"
)
COVERED: Final = Fault(
    "covered",
    "its image has almost no detail",
    "uncover or clean its lens, and check the light; if it faces a bare wall, turn it away",
)
BLURRED: Final = Fault(
    "blurred", "its image has no sharp edges", "uncover, clean or focus its lens"
)
PARTLY_HIDDEN: Final = Fault(
    "partly covered",
    "a large part of its floor looks different, as if something blocks the view",
    "clear its view; if the floor itself has changed, confirm the view on the dashboard or with view_checked",
)
LATE: Final = Fault(
    "late",
    "its stream lags by more than deadline_ms",
    "lower the stream's bit rate, or give it a better link",
)
FROZEN: Final = Fault(
    "frozen",
    "it keeps repeating the same frame",
    "restart the camera; if it sends nothing new for a still scene, set a key frame every second, or, if no robot "
    "relies on it, raise frozen_ms above that interval, as in frozen_ms = 20000",
)
STALLED: Final = Fault("frozen", "its frames have stopped", "check its power and its link")
TURNED: Final = Fault(
    "turned", "its view has shifted since its calibration", "turn it back, or calibrate it again"
)
UNRECOGNISED: Final = Fault(
    "turned or covered",
    "it does not show the view that it had when it was calibrated",
    "restore its view, or calibrate it again; if its floor points still fit, confirm that on the dashboard "
    "or with view_checked",
)

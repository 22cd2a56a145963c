"""The status names what holds a robot back: the checks `lasting-named`, `chatter-named` and `word-named`."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Final

from flockmq_agent.actions.commands.part import CommandsPart
from flockmq_agent.sensors.floor.part import FloorPart
from sim.former_loop.checks.tolerances import around
from sim.former_loop.clock import now_s
from sim.former_loop.settings import FALLBACK_MPS

if TYPE_CHECKING:
    from sim.former_loop.device import LoopDevice
    from sim.former_loop.robot import Robot
    from sim.former_loop.site import Site

__all__ = ["StatusChecks"]

LASTING_S: Final = 3.1
"""A fallback is a problem after 3 s; the rest allows for the steps in which this check looks."""
LAPSES: Final = 5
"""So many fallbacks in a minute are a problem."""


class StatusChecks:
    """Compares the problems of one robot's device with what it has truly published and heard."""

    def __init__(self, site: Site, robot: Robot) -> None:
        self._site, self._robot = site, robot
        self._followed_s = math.inf
        """When the command was last the model's result."""
        self._lapses, self._was_following = 0, False

    def on_step(self) -> None:
        """Check the present problems."""
        if (device := self._site.devices.get(self._robot.name)) is None:
            self._followed_s, self._lapses, self._was_following = math.inf, 0, False
        else:
            self._check_fallbacks(device, now_s())
            self._check_words(device, now_s())

    def _check_fallbacks(self, device: LoopDevice, at_s: float) -> None:
        site, robot = self._site, self._robot
        if robot.follows_model(at_s):
            # A slow result may also be what a safe command gives without evidence.
            self._was_following |= robot.published_mps > FALLBACK_MPS
            if self._was_following or self._lapses:
                self._followed_s = at_s
        elif self._was_following:
            self._lapses, self._was_following = self._lapses + 1, False
        if at_s - max(self._followed_s, robot.fast_s) > LASTING_S:
            check, text = "lasting-named", f"a fallback since {self._followed_s:.2f} s"
        elif self._lapses >= LAPSES:
            check, text = "chatter-named", f"{self._lapses} fallbacks"
        else:
            return
        site.counts[f"checked: {check}"] += 1
        if not any(
            each.for_s >= each.after_s for each in device.parts.require(CommandsPart).problems()
        ):
            site.violate(check, robot.name, f"no problem is listed after {text}")

    def _check_words(self, device: LoopDevice, at_s: float) -> None:
        """Check that an observer above the robot is named if the robot uses none of its kinds."""
        site, robot = self._site, self._robot
        for each in site.plan.observers:
            if any(map(each.reports, robot.plan.kinds)) or not site.has_pose(robot, at_s):
                continue
            since_s = max(at_s - robot.plan.age_max_s, site.started_s[robot.name])
            scan = next(site.scans[each.device].known(robot.name, at_s, since_s), None)
            near = around(robot.place(at_s), 0.5 + robot.pose_error_m(at_s, 0))
            if scan and scan.is_reported and scan.stated and all(map(scan.stated.sees, near)):
                site.counts["checked: word-named"] += 1
                if not any(
                    each.word in found.why for found in device.parts.require(FloorPart).problems()
                ):
                    site.violate("word-named", robot.name, f"no problem names {each.word}")

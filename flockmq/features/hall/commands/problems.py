"""What a command's status names as a problem. This module does no I/O and reads no clock.

The problems are a fallback that lasts or keeps coming back, a robot that stands for long, and a robot that drives
where its command does not look.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Final

from flockmq_agent.core.optional_names.commands import curve_warning
from flockmq_agent.core.problems.finding import ProblemFinding
from flockmq_agent.world.floor.geometry import to_pose
from flockmq_agent.world.floor.ground import Sector

if TYPE_CHECKING:
    from collections.abc import Iterator

    from flockmq.features.hall.commands.command import Command
    from flockmq.features.hall.commands.pause_latch import PauseLatch

LASTS_S: Final = 3.0
"""A fallback is a problem once it has lasted this long. A shorter one, as when a radio stalls, is only counted."""
START_S: Final = 10.0
"""The time that replaces LASTS_S after the start, while the model loads and the observers are found."""
AGE_MARGIN: Final = 1.25
"""A suggested `age_max_ms` exceeds the usual age by this factor, for jitter."""
STANDSTILL_S: Final = 30.0
"""A robot that has stood for this long waits for more than somebody who passes."""
STANDSTILL_FRACTIONS: Final = (0.05, 0.1)
"""The fractions of a command's range below which a standstill begins, and above which it ends. A robot approaches the
point at which its curve stops it ever more slowly."""
DRIVING_MPS: Final = 0.15
"""A slower motion may be the noise of the localisation."""
ASTRAY_NS: Final = 1_000_000_000
"""How long a robot must drive in a direction for that to be no correction of its pose."""
NAMED_NS: Final = 60_000_000_000
"""How long such a drive stays in the status, so that somebody can see it."""


class CommandProblems:
    """Watches one command of a device, and its pause if it has one."""

    def __init__(self, command: Command, device: str, pause: PauseLatch | None = None) -> None:
        self._command, self._device, self._pause = command, device, pause
        self._standing_ns: int | None = None
        """Since when the robot has stood."""
        self._astray_ns: int | None = None
        """Since when the robot has driven outside of the command's view."""
        self._last_astray: tuple[int, float, float] | None = None
        """When it had last done so for `ASTRAY_NS`, its direction from the heading, and the view, in degrees."""

    def note(self, now_ns: int) -> None:
        """Note the value that the command has just published."""
        if self._command.settings.pose:
            self._note_standstill(now_ns)
            self._note_direction(now_ns)

    def _note_standstill(self, now_ns: int) -> None:
        settings, decision = self._command.settings, self._command.decision
        stop = settings.safest if settings.safe else 0.0
        span = max(
            abs(end - stop)
            for end in (settings.low, settings.high, settings.fallback)
            if math.isfinite(end)
        )
        fraction = STANDSTILL_FRACTIONS[self._standing_ns is not None]
        crawls = decision.slowed_by and settings.risk(decision.value) <= settings.risk(
            settings.fallback
        )
        is_paused = self._pause is not None and self._pause.is_wanted
        if not (is_paused or crawls or abs(decision.value - stop) <= fraction * span):
            self._standing_ns = None
        elif self._standing_ns is None:
            self._standing_ns = now_ns

    def _note_direction(self, now_ns: int) -> None:
        origin, watched = self._command.origin, self._command.settings.watched
        if origin is None or origin.basis is None or (own := origin.basis.own) is None:
            return
        views_deg = [
            need.where.view_deg for need in origin.basis.moments if isinstance(need.where, Sector)
        ]
        view_deg = min(max(views_deg, default=360), watched.sector.view_deg if watched else 360)
        ahead, left = (
            (0.0, 0.0) if view_deg == 360 else to_pose((0.0, 0.0, own.pose[2]), *own.velocity_mps)
        )
        is_driving = math.hypot(ahead, left) > DRIVING_MPS and now_ns <= own.expires_ns
        if not is_driving or Sector(view_deg=view_deg).faces(ahead, left):
            self._astray_ns = None
        elif self._astray_ns is None:
            self._astray_ns = now_ns
        elif now_ns - self._astray_ns >= ASTRAY_NS:
            self._last_astray = now_ns, abs(math.degrees(math.atan2(left, ahead))), view_deg

    def problems(self, now_ns: int) -> Iterator[ProblemFinding]:
        """Yield the problems that the command has now."""
        config = self._command.config
        if finding := self._chatter(now_ns) or self._fallback(now_ns):
            yield finding
        # Without a safe direction, only a distance tells a speed from a steering angle or a lamp.
        is_speed = config.safe or config.takes_distance
        if self._standing_ns is not None and is_speed and not self._command.decision.why:
            yield ProblemFinding(
                "standstill", f"{config.topic} keeps the robot at {self._command.decision.value:.2g}", *self._cause(),
                about=config.topic, for_s=(now_ns - self._standing_ns) / 1e9, after_s=STANDSTILL_S,
            )  # fmt: skip
        if self._last_astray is not None and now_ns - self._last_astray[0] < NAMED_NS:
            _, off_deg, view_deg = self._last_astray
            yield ProblemFinding(
                "direction", f"the robot drives in a direction that the command {config.topic} does not watch",
                f"it has moved {off_deg:.0f} degrees away from its heading, with view_deg = {view_deg:g}",
                "remove view_deg for a robot that reverses or drives sideways; otherwise check the pose's heading",
                about=config.topic,
            )  # fmt: skip
        if warning := curve_warning(config):
            why, _, do = warning.partition("; ")
            yield ProblemFinding(
                "curve", f"{config.topic} may not stop for an object", why, do, about=config.topic
            )

    def _cause(self) -> tuple[str, str]:
        """Return why the robot stands although its command has all evidence, and the remedy."""
        origin, decision = self._command.origin, self._command.decision
        if decision.slowed_by:
            return (
                decision.slowed_by,
                f"check that place; `flockmq release {self._device}` forgets lost objects",
            )
        moments = origin.basis.moments.items() if origin and origin.basis else ()
        nearest = (
            next(moment.nearby(need.kinds, need.where), None)
            for need, moment in moments
            if isinstance(need.where, Sector)
        )
        near = min(filter(None, nearest), key=lambda nearby: nearby.distance_m, default=None)
        if near is None:
            return (
                f"{self._command.settings.source} gives this value",
                "see its inputs in `flockmq stops`",
            )
        source, (x, y) = near.source, near.place
        why = f"a {source.object.kind} is {near.distance_m:.1f} m away, at ({x:z.1f}, {y:z.1f})"
        observers = ", ".join(sorted({observed.observer for observed in source.observed_tracks}))[
            :100
        ]
        if source.is_lost:
            return (
                f"{why}, where {observers} saw it last",
                f"check the place, and run `flockmq release {self._device}`",
            )
        return (
            f"{why}, says {observers or 'the map'}",
            "clear the path, or move the robot; mask the area if the detection is false",
        )

    def _fallback(self, now_ns: int) -> ProblemFinding | None:
        command, config, status = self._command, self._command.config, self._command.status
        if not status.why or command.held_by:  # the status names that reason already
            return None
        do = "see the model's state in `flockmq status`, and check `output` and `age_max_ms` in [[command]]"
        if config.curve:
            do = "check the observers and the pose, and `input` in [[command]]"
        if command.decision.lacking:
            do = "check the observers, the pose and the network, and `requires` and `watched` in [[command]]"
        if status.value != config.fallback:
            do += f"; if the path is clear, run `flockmq release {self._device}`"
        return ProblemFinding(
            "command", f"{status.topic} is using its fallback, {status.value:g}", status.why, do,
            about=status.topic, for_s=(now_ns - command.fallback_since_ns) / 1e9,
            after_s=LASTS_S if status.fallbacks else START_S,
        )  # fmt: skip

    def _chatter(self, now_ns: int) -> ProblemFinding | None:
        chatter, config = self._command.lapses.chatter(now_ns), self._command.config
        if chatter is None:
            return None
        do = "check that source, and look at the coverage on the map"
        if math.isfinite(chatter.overdue_ms):
            fitting_ms = (
                math.ceil((config.age_max_ms + chatter.overdue_ms) * AGE_MARGIN / 100) * 100
            )
            do = f"make that source quicker; or set age_max_ms = {fitting_ms}, if the machine may react that late"
        lapses, fraction, *_ = chatter
        what = f"{config.topic} has switched to its fallback {lapses} times in a minute, for {fraction:.0%} of the time"
        return ProblemFinding("command", what, chatter.why, do, about=config.topic)

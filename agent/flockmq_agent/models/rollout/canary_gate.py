"""Holds back a version on this device until its canaries are healthy.

`canary_selection.py` decides. This module supplies the state of the fleet, and publishes which devices this
device is waiting for.
"""

from __future__ import annotations

import asyncio
import logging
import math
import time
from typing import TYPE_CHECKING, Final

from flockmq_agent.models.rollout.canary_selection import CanarySelection, PeerStatus

if TYPE_CHECKING:
    from collections.abc import Callable

    from flockmq_agent.models.rollout.acceptance import AcceptedManifest
    from flockmq_agent.models.rollout.follower_context import FollowerContext
    from flockmq_agent.models.rollout.status_reporter import ModelStatusReporter

CHECK_INTERVAL_S: Final = 0.5
"""Interval for checking whether other devices have tried a version. Health windows last from seconds to hours."""
STATUS_INTERVAL_S: Final = 5.0
"""Minimum interval between status messages about waiting, because one device's status can trigger a status from every
other device. The value is an estimate, not measured."""


class CanaryGate:
    """Delays the trial of one model's versions until the canaries are healthy.

    Args:
        context: The device's services.
        reporter: Publishes which devices the gate is waiting for.
        inferences: Returns how many inferences the running version has made; None if none runs.
    """

    def __init__(
        self,
        context: FollowerContext,
        reporter: ModelStatusReporter,
        inferences: Callable[[], int | None],
    ) -> None:
        self._context = context
        self._reporter = reporter
        self._inferences = inferences
        self._selection: tuple[str, CanarySelection] | None = None
        """The manifest's digest and its canary selection, which a repeated wait reuses."""

    async def wait(self, accepted: AcceptedManifest) -> None:
        """Wait until this device may try the version: it is a canary, or the canaries are healthy."""
        selection = self._selection_for(accepted)
        reported: tuple[str, int] | None = None
        reported_s = -STATUS_INTERVAL_S
        while True:
            fleet = self._context.fleet()
            statuses = {
                device: PeerStatus(status.state, _printable(status.reason))
                for device, status in fleet.statuses.items()
                if status.manifest == accepted.sha256
            }
            selection.note_results(self._context.inputs.results())
            clearance = selection.decide(
                fleet.alive, statuses, time.monotonic_ns(), self._inferences()
            )
            if clearance.state == "go":
                return
            now_s = time.monotonic()
            if (
                clearance.state,
                selection.round,
            ) != reported and now_s >= reported_s + STATUS_INTERVAL_S:
                reported, reported_s = (clearance.state, selection.round), now_s
                level = logging.INFO if clearance.state == "waiting" else logging.WARNING
                self._reporter.publish(accepted, clearance.state, clearance.reason, level)
            await asyncio.sleep(CHECK_INTERVAL_S)

    def describe_duration(self, accepted: AcceptedManifest) -> str:
        """Say for how long the canaries will still watch a version.

        A canary's status is dated by its own clock, so a date outside of the health window counts as unknown.
        """
        window_s, fleet = accepted.manifest.rollout.health_window_s, self._context.fleet()
        watched_s = [
            (self._context.clock_ms() - status.at_ms) / 1000
            for device, status in fleet.statuses.items()
            if device in fleet.alive
            and (status.manifest, status.state, status.reason) == (accepted.sha256, "watched", "")
        ]
        if watched_s and 0 <= min(watched_s) < window_s:
            left_min = math.ceil((window_s - min(watched_s)) / 60)
            return f"the health window of {window_s:g} s ends within {left_min} min"
        return f"the health window lasts {window_s:g} s from a canary's first inference"

    def has_failed(self, accepted: AcceptedManifest) -> bool:
        """Return whether the version failed on a canary."""
        return self._selection_for(accepted).has_failed

    def _selection_for(self, accepted: AcceptedManifest) -> CanarySelection:
        if self._selection is None or self._selection[0] != accepted.sha256:
            spec = accepted.manifest.rollout
            selection = CanarySelection(
                accepted.sha256,
                spec.canary_share,
                spec.health_window_s,
                self._context.device,
                time.monotonic_ns(),
            )
            self._selection = (accepted.sha256, selection)
        return self._selection[1]


def _printable(text: str) -> str:
    """Replace unprintable characters in text from another device, for the log."""
    return "".join(character if character.isprintable() else " " for character in text)

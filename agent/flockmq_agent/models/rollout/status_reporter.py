"""Publishes a device's model status on `model-status/`, and counts failures.

A status is published for each change. It includes the running version and how often each reason occurred. An unsigned
manifest is counted, but none of its content, not even its name, is published.
"""

from __future__ import annotations

import asyncio
import logging
from collections import Counter
from typing import TYPE_CHECKING, Final

import msgspec

from flockmq_agent.contract.limits import REASON_CHARACTERS_MAX
from flockmq_agent.contract.messages import INPUT_KEY_CHARACTERS_MAX, INPUT_KEYS_MAX, ModelStatus
from flockmq_agent.models.rollout.canary_selection import RUNNING
from flockmq_broker.api.runtime import get_logger

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from flockmq_agent.contract.messages import ModelState
    from flockmq_agent.models.rollout.acceptance import (
        AcceptedManifest,
        ManifestRefusedError,
        PublishedManifest,
    )
    from flockmq_agent.models.rollout.follower_context import FollowerContext

logger = get_logger(__name__)

STATUS_INTERVAL_S: Final = 5.0
"""Minimum interval between statuses about unverified manifests. Any client of a broker can send these without limit,
and the fleet need not receive a status for each."""


class ModelStatusReporter:
    """Publishes this device's model status.

    Args:
        context: The device's services.
        running: Returns the manifest of the running version.
        unverified: Live counts of the model's messages that failed signature verification, by reason.
    """

    def __init__(
        self,
        context: FollowerContext,
        running: Callable[[], AcceptedManifest | None],
        unverified: Mapping[str, int],
    ) -> None:
        self._context = context
        self._running = running
        self._unverified = unverified
        self._reported_unverified = 0
        self.status: ModelStatus | None = None
        """The last published status."""
        self._needs_republish = False
        """Whether the node refused the last status, so that it must be published again."""
        self.resumed: AcceptedManifest | None = None
        """The version that runs again after a restart or a rollback. Its state never overwrites the status of another
        manifest."""
        self._refused: Counter[str] = Counter()
        self.last_refused = ""
        self.errors: Callable[[], dict[str, float]] = dict
        """Returns the mean error of each version's forecasts."""

    @property
    def refused(self) -> Counter[str]:
        """Refusals and failures, counted by reason."""
        return self._refused + Counter(self._unverified)

    def count(self, category: str, text: str = "") -> None:
        """Count a refusal or failure under its category, and remember its text if there is one."""
        self._refused[category] += 1
        if text:
            self.last_refused = text[:REASON_CHARACTERS_MAX]

    def publish(
        self,
        accepted: AcceptedManifest,
        state: ModelState,
        reason: str = "",
        level: int = logging.WARNING,
    ) -> None:
        """Publish the state of an accepted manifest. Log the reason at `level`, or else that the version runs."""
        manifest = accepted.manifest
        if reason:
            logger.log(level, "model %s version %s: %s", manifest.name, manifest.version, reason)
        elif state in RUNNING:
            logger.info(
                "model %s version %s runs, and is %s", manifest.name, manifest.version, state
            )
        status = self.status
        if accepted is self.resumed and status is not None and status.manifest != accepted.sha256:
            self.republish()
        else:
            self._publish(accepted, accepted.variant.content.sha256, state, reason)

    def republish(self) -> None:
        """Publish the last status again, with current counts and the running version."""
        if self.status is not None:
            self.status = msgspec.structs.replace(
                self.status,
                running=self._running_version(),
                refused=dict(self.refused),
                errors=self.errors(),
                unused_inputs=_bounded(self._context.inputs.keys().unused),
            )
            self._needs_republish = self._context.publish_status(self.status)

    def publish_stopped(self, reason: str) -> None:
        """Publish that no version runs until inference restarts. A running version no longer counts as healthy."""
        if self.status is not None:
            state = "rolled-back" if self.status.state in RUNNING else self.status.state
            reason = reason[:REASON_CHARACTERS_MAX]
            self.status = msgspec.structs.replace(
                self.status, state=state, reason=reason, running=None
            )
            self._needs_republish = self._context.publish_status(self.status)

    async def keep_current(self) -> None:
        """Republish the status after unverified messages or a refused publish. Runs until cancelled."""
        while True:
            count = sum(self._unverified.values())
            if count > self._reported_unverified:
                self._reported_unverified = count
                self.last_refused = (
                    "a manifest without a valid operator signature, from a client or another device"
                )
                self.republish()
            elif self._needs_republish:
                self.republish()
            await asyncio.sleep(self._context.seconds_to_tick(STATUS_INTERVAL_S))

    def report_refusal(self, error: ManifestRefusedError, *, announce: bool) -> None:
        """Count a refused manifest and publish the refusal.

        Args:
            error: The reason.
            announce: Whether to publish a status for this manifest, if an operator signed it. Otherwise it is only
                counted.
        """
        self.count(error.reason, str(error))
        logger.warning("a manifest was refused: %s", self.last_refused)
        if announce and error.published is not None:
            first = error.published.manifest.variants[0].content.sha256
            self._publish(error.published, first, "refused", self.last_refused)
        else:
            self.republish()

    def _publish(
        self, published: PublishedManifest, sha256: str, state: ModelState, reason: str
    ) -> None:
        keys = self._context.inputs.keys()
        self.status = ModelStatus(
            name=published.manifest.name,
            version=published.manifest.version,
            manifest=published.sha256,
            sha256=sha256,
            state=state,
            reason=reason[:REASON_CHARACTERS_MAX],
            running=self._running_version(),
            refused=dict(self.refused),
            at_ms=self._context.clock_ms(),
            inputs=_bounded(keys.configured),
            unused_inputs=_bounded(keys.unused),
            errors=self.errors(),
        )
        self._needs_republish = self._context.publish_status(self.status)

    def _running_version(self) -> str | None:
        running = self._running()
        return running.manifest.version if running is not None else None


def _bounded(keys: tuple[str, ...]) -> tuple[str, ...]:
    """Shorten input keys to what a status may hold, since other devices would drop the whole status otherwise."""
    return tuple(key[:INPUT_KEY_CHARACTERS_MAX] for key in keys[:INPUT_KEYS_MAX])

"""Loads and tries a version. Records each trial on disk first, because a version may crash the whole device.

Repeated crashes of the device count against the version that was being tried. Problems that are not the version's
fault, such as too little memory or a worker that does not start, raise `RetryLaterError`. So does a timeout: the
version then gets more time, and fails after LATE_TRIES_MAX such retries. `trial.py` decides whether a loaded version is
good.
"""

from __future__ import annotations

import asyncio
import contextlib
from functools import partial
from random import SystemRandom
from typing import TYPE_CHECKING, Final

from flockmq_agent.contract.limits import REASON_CHARACTERS_MAX
from flockmq_agent.core.interfaces.backend import (
    InferenceError,
    LoadTimeoutError,
    ModelRejected,
    NoRoom,
    TensorInfo,
)
from flockmq_agent.core.reports.process_usage import memory_free_mb
from flockmq_agent.engine.limits import LATE_TRIES_MAX
from flockmq_agent.models.declared_inputs import declared_inputs
from flockmq_agent.models.errors import RetryLaterError
from flockmq_agent.models.manifest import needs_of
from flockmq_agent.models.rollout.accelerator_check import check_accelerator
from flockmq_agent.models.rollout.health import NO_REPLY
from flockmq_agent.models.rollout.trial import (
    FeatureMismatchError,
    VersionRejectedError,
    run_trial,
)
from flockmq_broker.api.errors import SecretUnusable
from flockmq_broker.api.runtime import run_to_completion

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Mapping

    from flockmq_agent.engine.failover_client import FailoverClient
    from flockmq_agent.engine.model_kinds import Kind
    from flockmq_agent.engine.results import ModelInfo
    from flockmq_agent.engine.versions import LoadedVersion, ModelFile
    from flockmq_agent.models.manifest import RolloutPolicy
    from flockmq_agent.models.rollout.acceptance import (
        AcceptedManifest,
        ManifestValidator,
    )
    from flockmq_agent.models.rollout.follower_context import FollowerContext
    from flockmq_agent.models.rollout.status_reporter import ModelStatusReporter

WORKER_RETRY_S: Final = 5.0
"""Retry delay after a worker problem that the model did not cause. The worker needs 0.1 s to restart. The value is an
estimate, not measured."""
MEMORY_RETRY_S: Final = 60.0
"""Retry delay after there was not enough memory for a file; another program may free some. The value is an estimate,
not measured."""
CRASHED_BOOTS_MAX: Final = 3
"""A version fails after this many boots that ended uncleanly while it was being tried. Two may be power cuts. The value
is an estimate, not measured."""
TRIAL_DELAY_FRACTION: Final = 0.25
"""Maximum random delay before a trial, as a fraction of the time that the rollout has taken so far."""
QUICK_FETCH_S: Final = 1.0
"""A trial is not delayed after a shorter wait than this, which shows that CPU time is not short. An estimate."""
TRIAL_DELAY_MAX_S: Final = 0.9
"""Maximum random delay before a trial; long enough for ten devices to run their trials one after another.

With ten devices on two cores, it lowered the p99 latency of obstacles from 50 to 37 ms (measured).
"""
OBJECTION_CHARACTERS_MAX: Final = REASON_CHARACTERS_MAX - 47
"""Leaves room in a status for the flag that gives consent, by which commands also recognise this refusal."""


class InputMismatchError(FeatureMismatchError):
    """The version does not fit this device's present inputs. `info` describes it, for a check against later ones."""

    def __init__(self, mismatch: FeatureMismatchError, info: ModelInfo) -> None:
        super().__init__(mismatch.reason, str(mismatch).removeprefix(f"{mismatch.reason}: "))
        self.info = info


def trial_delay_s(rollout: RolloutPolicy, waited_s: float) -> float:
    """Return a random delay before a trial. It grows with `waited_s`, the wait for the version's files and canaries.

    Devices that fetch together finish together, and would all load the version at once. That delays urgent messages
    where CPU time is short, which is also where a fetch is slow. An idle fleet or a stored version loses no time.
    """
    if rollout.is_urgent or waited_s < QUICK_FETCH_S:
        return 0.0
    return SystemRandom().uniform(0.0, min(TRIAL_DELAY_FRACTION * waited_s, TRIAL_DELAY_MAX_S))


class TrialRunner:
    """Loads and tries versions of one model.

    Args:
        client: Runs the versions.
        acceptance: Records which trials have started.
        reporter: Reports why a trial is repeated.
        context: Tells whether this device's features fit the model.
    """

    def __init__(
        self,
        client: FailoverClient,
        acceptance: ManifestValidator,
        reporter: ModelStatusReporter,
        context: FollowerContext,
    ) -> None:
        self._client = client
        self._acceptance = acceptance
        self._reporter = reporter
        self._context = context
        self._begun: AcceptedManifest | None = None
        """The manifest whose trial is recorded on disk and has not ended."""
        self._late = ("", 0)
        """The digest of the last manifest whose version timed out, and its number of timeouts."""

    async def load(
        self,
        accepted: AcceptedManifest,
        files: Mapping[Kind, ModelFile],
        begin: Callable[[], Awaitable[None]] | None = None,
    ) -> LoadedVersion:
        """Load a version without trying it.

        Args:
            accepted: The version's manifest.
            files: The version's files.
            begin: Called once there is a worker; its exceptions are propagated.

        Raises:
            ModelRejected: The model does not load.
            VersionRejectedError: The version has timed out too often.
            RetryLaterError: There is not enough memory or no worker, or loading timed out.
        """
        self._check_memory(accepted)
        check = partial(check_accelerator, accepted.manifest)
        try:
            return await self._client.prepare(
                files, check, begin, self._late_tries(accepted), accepted.manifest.options
            )
        except ModelRejected:
            raise
        except LoadTimeoutError as error:
            raise self._after_late(accepted, error) from None
        except NoRoom as error:
            raise self._later(accepted, error, MEMORY_RETRY_S) from None
        except (InferenceError, OSError) as error:
            raise self._later(accepted, error, WORKER_RETRY_S) from None

    async def try_version(
        self,
        accepted: AcceptedManifest,
        files: Mapping[Kind, ModelFile],
        running: LoadedVersion | None,
        replaced: AcceptedManifest | None,
    ) -> tuple[LoadedVersion, int | None]:
        """Load a version and run its trial.

        Args:
            accepted: The version's manifest.
            files: The version's files.
            running: The version that it would replace.
            replaced: The manifest whose cases the version must pass besides its own.

        Returns:
            The loaded version, and the inference time of the running version in nanoseconds, if measured.

        Raises:
            VersionRejectedError: The version must not be used.
            RetryLaterError: A temporary problem prevented the trial.
        """
        self._check_memory(accepted)
        try:
            version = await self.load(accepted, files, partial(self._record_start, accepted))
            try:
                return version, await self._run(accepted, version, running, replaced)
            except BaseException as error:
                self._client.retire(version)
                if isinstance(error, NoRoom):
                    raise self._later(accepted, error, MEMORY_RETRY_S) from None
                if isinstance(error, LoadTimeoutError):
                    raise self._after_late(accepted, error) from None
                raise
        except ModelRejected as error:
            raise VersionRejectedError("does not load", error.reason) from None
        except SecretUnusable as error:
            raise self._later(accepted, error, WORKER_RETRY_S) from None
        except RetryLaterError:
            # The version does not run during the wait, so a power cut then does not count against it.
            await run_to_completion(asyncio.to_thread(self.cancel))
            raise

    async def try_loaded(
        self,
        accepted: AcceptedManifest,
        version: LoadedVersion,
        running: LoadedVersion | None,
        replaced: AcceptedManifest | None,
    ) -> tuple[LoadedVersion, int | None] | None:
        """Run the trial of a version that is still loaded, like `try_version`. Return None if it does not pass."""
        try:
            with contextlib.suppress(
                SecretUnusable
            ):  # it has run before, so it needs no record on a full disk
                await self._record_start(accepted)
            # An interrupted inference would kill the worker, which may be the running version's fallback.
            usual_ns = await run_to_completion(
                self._run(accepted, version, running, replaced, has_passed_sample=True)
            )
        except (VersionRejectedError, InferenceError):
            await run_to_completion(asyncio.to_thread(self.cancel))
            return None
        return (version, usual_ns) if version.client.ready else None

    async def _run(
        self,
        accepted: AcceptedManifest,
        version: LoadedVersion,
        running: LoadedVersion | None,
        replaced: AcceptedManifest | None,
        *,
        has_passed_sample: bool = False,
    ) -> int | None:
        if objection := self._describe_need_for_consent(accepted, version, running, replaced):
            raise FeatureMismatchError(
                "wrong shape",
                f"{objection:.{OBJECTION_CHARACTERS_MAX}}; --ignore-readers overrides this check",
            )
        try:
            return await run_trial(
                version,
                accepted.manifest,
                running,
                self._context.describe_mismatch,
                None if replaced is None else replaced.manifest,
                has_passed_sample=has_passed_sample,
            )
        except FeatureMismatchError as mismatch:
            raise InputMismatchError(mismatch, version.info) from None

    def _describe_need_for_consent(
        self,
        accepted: AcceptedManifest,
        version: LoadedVersion,
        running: LoadedVersion | None,
        replaced: AcceptedManifest | None,
    ) -> str:
        """Describe a lost output or a dropped input to which the operator has not consented; empty if there is none."""
        manifest, context = accepted.manifest, self._context
        if manifest.has_consent:
            return ""
        before = None if running is None else running.info
        if replaced is None:
            return context.describe_silenced(version.info, before)
        if not manifest.may_change_outputs_of(replaced.manifest) and (
            silenced := context.describe_silenced(version.info, before)
        ):
            return silenced
        inputs = declared_inputs(replaced.manifest) if before is None else before.inputs
        if missed := manifest.consent_missed_by(replaced.manifest):
            inputs = tuple(TensorInfo((), "", name=name) for name in missed.inputs)
        return context.inputs.describe_dropped(inputs, version.info.inputs)

    def allow_more_time(self, accepted: AcceptedManifest) -> bool:
        """Extend the timeout for a version's next try. Return False if it already had the longest timeout."""
        tries = self._late_tries(accepted)
        self._late = (accepted.sha256, tries + 1)
        return tries < LATE_TRIES_MAX

    def finish(self, accepted: AcceptedManifest) -> None:
        """End a trial whose result, proven or failed, is recorded on disk."""
        if self._begun is not None and self._begun.sha256 == accepted.sha256:
            self._begun = None

    def cancel(self) -> None:
        """End a trial without a result, so this boot does not count against the version. Blocks on the disk."""
        begun, self._begun = self._begun, None
        if begun is not None:
            with contextlib.suppress(SecretUnusable):
                self._acceptance.cancel_trial(begun)

    def _check_memory(self, accepted: AcceptedManifest) -> None:
        """Raise RetryLaterError if less memory is free than the manifest requires."""
        needed_mb, free_mb = needs_of(accepted.manifest).memory_mb, memory_free_mb()
        if free_mb < needed_mb:
            missing = NoRoom(
                f"it needs {needed_mb} MB of free memory, and {free_mb:.0f} MB are free"
            )
            raise self._later(accepted, missing, MEMORY_RETRY_S)

    async def count_crashes(self, accepted: AcceptedManifest) -> int:
        """Start counting crashes of the device against a version. Return how many are counted already."""
        if self._begun is not None and self._begun.sha256 == accepted.sha256:
            return 0
        # A stop waits for the record, since `cancel` has to undo it.
        return await run_to_completion(self._begin(accepted))

    async def _begin(self, accepted: AcceptedManifest) -> int:
        boots = await asyncio.to_thread(self._acceptance.start_trial, accepted)
        self._begun = accepted
        return boots

    async def _record_start(self, accepted: AcceptedManifest) -> None:
        boots = await self.count_crashes(accepted)
        if boots >= CRASHED_BOOTS_MAX:
            text = f"the device crashed or lost power {boots} times while this version was being tested or monitored"
            raise VersionRejectedError("restarts", text)

    def _late_tries(self, accepted: AcceptedManifest) -> int:
        sha256, tries = self._late
        return tries if sha256 == accepted.sha256 else 0

    def _after_late(
        self, accepted: AcceptedManifest, error: LoadTimeoutError
    ) -> RetryLaterError | VersionRejectedError:
        """Return the exception to raise after a timeout: a retry, or the version's rejection."""
        if self.allow_more_time(accepted):
            return self._later(accepted, error, WORKER_RETRY_S)
        return VersionRejectedError(NO_REPLY, error.reason)

    def _later(
        self, accepted: AcceptedManifest, error: Exception, pause_s: float
    ) -> RetryLaterError:
        self._reporter.publish(accepted, "waiting", f"{error}; will retry")
        return RetryLaterError(pause_s)

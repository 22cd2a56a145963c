"""Tracks the fleet's current version of a model: validates each manifest, rolls it out, and reports the result.

A manifest goes through these steps. `status_reporter.py` publishes each on `model-status/`:

    step                                      status
    validated (`acceptance.py`)               `refused` if it fails
    its files are fetched                     `missing`
    canaries try it (`canary_selection.py`)   `waiting`; `held` if it failed on one of them
    tried here (`trial_runner.py`)            `failed` if it fails; `waiting` if a new input has no value yet
    in use (`version_switcher.py`)            `watched` until its health window is over, then `active` or
                                              `rolled-back`

The statuses `watched` and `active` also report if the version makes no inferences, or if its agent does not run. A
version that has passed its health window is called proven, unless all its results were withheld.

After any failure the previous version keeps running, and the reason is counted. A version that failed or was rolled
back is not tried again under the same manifest, and neither is a version under which the device crashed
CRASHED_BOOTS_MAX times. The exception is a version that did not fit device.toml or the readings, which is retried after
a restart, and as soon as the readings fit it. A manifest with a higher counter replaces the manifest in progress; a
refused manifest does not. Of two manifests with the same counter, all devices choose the same winner and restore it
(`flockmq_agent/core/signed_documents/restorer.py`).

The clock must give the latest time known. Problems that the version did not cause, such as a full disk or a worker that
does not start, are retried. After a restart the device starts with the last proven version, and a version that was
still `watched` begins its health window again. If the proven version cannot run at once, it starts as soon as it can,
unless a newer version runs by then.

A result is published before it is stored, so that other devices do not wait for this disk. A stop waits until it is
stored. After a power cut in between, the version is tried again.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import time
from functools import partial
from typing import TYPE_CHECKING, Final, Literal, NamedTuple, TypeVar

from flockmq_agent.contract.payloads.problem import NOTE
from flockmq_agent.core.interfaces.backend import ModelRejected
from flockmq_agent.core.problems.finding import ProblemFinding
from flockmq_agent.core.reports import fields
from flockmq_agent.core.signed_documents.deferred_writes import WriteRetrier
from flockmq_agent.models.errors import RetryLaterError
from flockmq_agent.models.packages.library import FETCH_RETRY_S
from flockmq_agent.models.rollout.acceptance import (
    CounterConflictError,
    CounterNotStoredError,
    ManifestRefusedError,
)
from flockmq_agent.models.rollout.canary_gate import CanaryGate
from flockmq_agent.models.rollout.canary_selection import BAD, NOT_PROVEN, RUNNING, UNTRIED
from flockmq_agent.models.rollout.health import NO_REPLY
from flockmq_agent.models.rollout.input_fit import (
    FITS,
    NO_INPUT,
    WRONG_SHAPE,
    InputFit,
)
from flockmq_agent.models.rollout.status_reporter import ModelStatusReporter
from flockmq_agent.models.rollout.trial import FeatureMismatchError, VersionRejectedError
from flockmq_agent.models.rollout.trial_runner import (
    InputMismatchError,
    TrialRunner,
    trial_delay_s,
)
from flockmq_agent.models.rollout.version_fetcher import VersionFetcher
from flockmq_agent.models.rollout.version_switcher import VersionSwitcher
from flockmq_broker.api.runtime import (
    cancel_and_wait,
    get_logger,
    run_to_completion,
    start_task,
    time_limit,
    wait_for_event,
)

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine, Iterator, Mapping

    from flockmq_agent.contract.messages import ModelState, ModelStatus
    from flockmq_agent.engine.failover_client import FailoverClient
    from flockmq_agent.engine.model_kinds import Kind
    from flockmq_agent.engine.results import ModelInfo
    from flockmq_agent.engine.versions import LoadedVersion, ModelFile
    from flockmq_agent.models.manifest import Manifest
    from flockmq_agent.models.packages.library import ModelLibrary
    from flockmq_agent.models.rollout.acceptance import (
        AcceptedManifest,
        ManifestValidator,
        PublishedManifest,
    )
    from flockmq_agent.models.rollout.follower_context import FollowerContext
    from flockmq_agent.models.rollout.health import HealthVerdict
    from flockmq_agent.models.rollout.version_switcher import ComparedVersions

logger = get_logger(__name__)

T = TypeVar("T")

START_TIMEOUT_S: Final = 30.0
"""How long a starting device waits for the files of its last known good version, if they are damaged."""
NOTICE_S: Final = 2.0
"""A trial that takes longer than this is reported, so that the operator does not suspect a fault. Most trials take 0.1
s; with ONNX Runtime 1.31, an IsolationForest of scikit-learn takes 5 s (measured)."""
ACTIVE_CHECK_S: Final = 1.0
"""Interval for checking whether a newer version still runs, while the last known good version waits to start.

The value is an estimate, not measured.
"""
IDLE: Final = "it has not run an inference here yet"
"""The reason in the status of a version that runs but has had no inputs."""
IDLE_CHECK_S: Final = 5.0
"""A version without an inference between two checks is reported as idle. Most sensors deliver every second. The value
is an estimate, not measured."""
UNTRIED_CHECK_S: Final = 1.0
"""Interval for checking whether a version has passed its window with withheld results. Others may wait for that."""
FIT_CHECK_S: Final = 1.0
"""Interval for checking whether the readings fit a version by now. Most sensors deliver every second."""
WAITING_S: Final = 5.0
"""How long a version may wait for an input, or a device for its first version, before that is a problem. It covers the
selection of canaries. The value is an estimate, not measured."""


class _Unfit(NamedTuple):
    """A version that the inputs did not fit, and that is tried again once they do."""

    accepted: AcceptedManifest
    info: ModelInfo
    state: ModelState


class _ReplacedError(Exception):
    """Another manifest was published."""


class ModelFollower:
    """Keeps one model on this device at the fleet's current version.

    Args:
        client: Runs the model.
        library: Provides the model's files.
        acceptance: Decides which manifests are accepted.
        context: The device's services.
    """

    def __init__(
        self,
        client: FailoverClient,
        library: ModelLibrary,
        acceptance: ManifestValidator,
        context: FollowerContext,
    ) -> None:
        self._client = client
        self._library = library
        self._protect, self._seconds_to_tick = context.protect, context.seconds_to_tick
        self._acceptance = acceptance
        self._topic_payload = b""
        self._checked = True
        self._has_run = False
        self._changed = asyncio.Event()
        self._expired: PublishedManifest | None = None
        """The manifest on the topic, if it was refused as expired."""
        self._pending: AcceptedManifest | None = None
        """The accepted manifest in progress."""
        self._storing = asyncio.Lock()
        """Serialises updates of the protected files, however slow the disk is."""
        self._late_writes = WriteRetrier()
        self._late_start: asyncio.Task[None] | None = None
        """The task that starts the last known good version, if that version could not run at start-up."""
        self._inputs = context.inputs
        self._describe_mismatch = context.describe_mismatch
        self._watch_agents = context.watch_agents
        self._unfit: _Unfit | None = None
        self._switcher = self._new_switcher()
        self._reporter = ModelStatusReporter(context, lambda: self.active, acceptance.unverified)
        self._files = VersionFetcher(library, client, self._reporter)
        self._idle: AcceptedManifest | None = None
        """The running version, if it had made no inference at the last check."""
        self._canary_gate = CanaryGate(context, self._reporter, lambda: self._switcher.inferences)
        self._trials = TrialRunner(client, acceptance, self._reporter, context)
        self._restore = context.restore

    def _new_switcher(self) -> VersionSwitcher:
        return VersionSwitcher(
            self._client, self._inputs, self._on_proved, self._on_rolled_back, self._watch_agents
        )

    @property
    def active(self) -> AcceptedManifest | None:
        """The manifest of the running version."""
        return self._switcher.active

    @property
    def status(self) -> ModelStatus | None:
        """The last published status."""
        return self._reporter.status

    @property
    def refused(self) -> Mapping[str, int]:
        """Refusals and failures, counted by reason."""
        return self._reporter.refused

    @property
    def last_refused(self) -> str:
        """The text of the last refusal or failure."""
        return self._reporter.last_refused

    @property
    def compared(self) -> ComparedVersions | None:
        """The versions whose forecasts are compared now, or None."""
        return self._switcher.compared

    def problems(self) -> Iterator[ProblemFinding]:
        """Yield a problem if a version waits while none runs, or waits for an input. Failures show in the status."""
        status, pending = self.status, self._pending
        if status is None or status.state not in {"missing", "waiting"}:
            return
        version, why = f"{status.name} version {status.version}", status.reason
        if self._unfit is not None:
            what = f"{version} waits for an input, and version {status.running} still runs"
            do = "start the program that publishes that value, or correct the input in [model]"
        elif self.active is not None:
            return
        elif status.state == "missing":
            what = f"no version runs yet, since {version} waits for its files"
            do = "wait for the transfer, or check the links to the devices that have them"
        else:
            what, do = (
                f"no version runs yet, since {version} is waiting",
                "see the device's log if this persists",
            )
            if pending is not None and pending.manifest.rollout.canary_share:
                why += f"; {self._canary_gate.describe_duration(pending)}"
                do = "wait for the canaries, or cancel the rollout with `flockmq model rollback`"
        yield ProblemFinding(
            "model", what, why, do, NOTE, about=f"{status.name}/waiting", after_s=WAITING_S
        )

    def report(self) -> fields.ModelState | None:
        """Return the model's state for `flockmq status`; None if no version has been seen."""
        status, active = self.status, self.active if self._client.in_use else None
        if status is None and not self.refused:
            return None
        return fields.ModelState(
            version=active.manifest.version if active else None,
            sha256=active.variant.content.sha256 if active else None,
            state=status.state if status else "refused",
            about=status.version if status else None,
            reason=status.reason if status else self.last_refused,
            refused=dict(self.refused),
            last_refused=self.last_refused,
            errors=self._reporter.errors(),
            processor=self._client.processor,
        )

    def report_errors(self, errors: Callable[[], dict[str, float]]) -> None:
        """Publish the mean error of each version's forecasts with the status."""
        self._reporter.errors = errors

    def version_of(self, sha256: str) -> str | None:
        """Return the version of a file that ran recently, or None."""
        manifest = self.manifest_of(sha256)
        return None if manifest is None else manifest.version

    def manifest_of(self, sha256: str) -> Manifest | None:
        """Return the manifest of a file that ran recently, or None."""
        return self._switcher.manifest_of(sha256)

    def on_manifest(self, payload: bytes) -> None:
        """Handle the manifest on the model's topic. A refused manifest is checked again if it is republished."""
        status = self._reporter.status
        again = self._pending is None and status is not None and status.state == "refused"
        if payload != self._topic_payload or again:
            self._topic_payload, self._checked = payload, False
            self._changed.set()

    def publish_stopped(self, reason: str) -> None:
        """Publish that no version runs any more, and why. Call it after `run` has ended."""
        self._reporter.publish_stopped(reason)

    async def run(self) -> None:
        """Adopt each published manifest, until cancelled. After a failure, stop the client and call this again."""
        if self._has_run:  # start afresh, as after a restart of the device
            self._switcher = self._new_switcher()
            self._pending = self._late_start = self._unfit = None
            self._checked = not self._topic_payload
            self._changed.set()
        self._has_run = True
        beside = [
            start_task(self._reporter.keep_current(), "keeping the model's status current"),
            *(
                start_task(_repeat(step, partial(self._seconds_to_tick, period_s)), step.__name__)
                for step, period_s in (
                    (self._recheck_expired, FETCH_RETRY_S),
                    (self._complete_version, FETCH_RETRY_S),
                    (self._report_idle, IDLE_CHECK_S),
                    (self._report_untried, UNTRIED_CHECK_S),
                    (self._retry_unfit, FIT_CHECK_S),
                )
            ),
        ]
        try:
            await self._start()
            if self._late_start is not None:
                beside.append(self._late_start)
            while True:
                await self._changed.wait()
                self._changed.clear()
                try:
                    await self._check()
                    if self._pending is not None:
                        await self._adopt(self._pending)
                        self._pending = None
                except _ReplacedError:
                    continue  # `_changed` is set, so the newer manifest is checked next
                except RetryLaterError as later:
                    await wait_for_event(self._changed, later.pause_s)
                    self._changed.set()
        finally:
            await cancel_and_wait(*beside)
            await self._switcher.close()
            await self._late_writes.close()
            self._trials.cancel()

    # Starting.

    async def _start(self) -> None:
        """Run the last known good version without a trial. If it cannot run yet, it starts later."""
        good = await asyncio.to_thread(self._acceptance.last_good)
        if good is None:
            return
        self._reporter.resumed = good
        try:
            async with time_limit(START_TIMEOUT_S):
                await self._resume(good)
        except (RetryLaterError, TimeoutError):  # the reason is already in the published status
            self._late_start = start_task(self._start_late(good), "starting the last good version")

    async def _start_late(self, good: AcceptedManifest) -> None:
        """Start the last known good version as soon as it can run and no newer version is running."""
        content, deltas = good.variant.content, good.manifest.deltas
        while True:
            pause_s = ACTIVE_CHECK_S
            if self.active is None:
                await self._library.fetch_until_available(content, deltas)
                try:
                    await self._resume(good)
                except RetryLaterError as later:
                    pause_s = later.pause_s
                else:
                    self._changed.set()  # a manifest in progress may have the same files
                    return
            await asyncio.sleep(pause_s)

    async def _resume(self, good: AcceptedManifest) -> None:
        """Fetch, load and activate a version that has passed its health window before.

        Raises:
            RetryLaterError: The files cannot be fetched, stored or loaded now, or a newer version started first.
        """
        files = await self._files.fetch(good)
        try:
            version = await self._trials.load(good, files)
        except (ModelRejected, VersionRejectedError) as error:
            # Do not report `failed`: other devices may be waiting for this version's result, and it was proven here.
            self._reporter.count("does not load")
            text = f"it ran well before, but does not load now: {error}"
            self._reporter.publish(good, "waiting", text)
            return
        if self.active is not None:
            self._client.retire(version)
            raise RetryLaterError(ACTIVE_CHECK_S)
        self._switcher.resume(good, version)
        await self._on_proved(good)

    # Adopting the manifest on the topic.

    async def _check(self) -> None:
        """Validate the manifest on the topic.

        Raises:
            RetryLaterError: The manifest's counter cannot be written to disk.
        """
        if self._checked:
            return
        self._checked, self._expired = True, None
        payload = self._topic_payload  # another manifest may arrive during the check
        try:
            self._pending = await asyncio.to_thread(self._acceptance.accept, payload)
        except CounterConflictError as error:
            await self._follow_winner(error, payload)
        except ManifestRefusedError as error:
            if isinstance(error, CounterNotStoredError) and self._switcher.still_loaded(
                error.accepted
            ):
                self._pending = error.accepted  # a rollback must not wait for the disk
                return
            # While another manifest is in progress, the published status is about that one.
            self._reporter.report_refusal(error, announce=self._pending is None)
            self._expired = error.published if error.reason == "expired" else None
            if error.other is not None:
                self._restore(error.other.payload, payload)
            if isinstance(error, CounterNotStoredError):
                self._checked = False
                raise RetryLaterError(FETCH_RETRY_S) from None

    async def _recheck_expired(self) -> None:
        """Check an expired manifest again if the clock has been corrected and it is valid after all."""
        if self._expired is not None and not self._acceptance.has_expired(self._expired):
            self._checked = False
            self._changed.set()

    async def _retry_unfit(self) -> None:
        """Try a version again if the readings have come to fit it, as after an update of their sender."""
        unfit = self._unfit
        if unfit is None or self._pending is not None:
            return
        if self._fit_of(unfit.info) == FITS and not self._describe_mismatch(unfit.info):
            self._pending = unfit.accepted
            self._changed.set()

    def _fit_of(self, info: ModelInfo) -> InputFit:
        running = self._switcher.version
        return self._inputs.compare(info, None if running is None else running.info)

    async def _follow_winner(self, conflict: CounterConflictError, payload: bytes) -> None:
        """Keep the winning manifest instead of the refused one, unless the winner failed on a canary."""
        pending = self._pending
        if pending is not None and self._canary_gate.has_failed(pending):
            await self._on_failed(pending, "failed", "canaries", "it failed on other devices")
            self._pending, self._checked = None, False
            self._changed.set()
            return
        # The published status stays about the winning manifest.
        self._reporter.report_refusal(conflict, announce=conflict.other is None and pending is None)
        if conflict.other is not None:
            self._restore(conflict.other.payload, payload)

    async def _adopt(self, accepted: AcceptedManifest) -> None:
        """Fetch, try and use the version of an accepted manifest.

        Raises:
            _ReplacedError: Another manifest was published.
            RetryLaterError: A temporary problem prevents the adoption.
        """
        unfit, self._unfit = self._unfit, None
        unfit_state = unfit.state if unfit is not None and unfit.accepted is accepted else None
        # A retry does not wait for canaries, or the devices where the version has failed would hold each other.
        has_failed_here = unfit_state in BAD
        active = self._switcher.active
        running = None if active is None else active.manifest
        if unusable := self._inputs.describe_unusable(accepted.manifest, running):
            await self._on_unfit(accepted, None, "failed", unusable)
            return
        if running is not None and running.runs_like(accepted.manifest):
            await self._unless_replaced(self._files.fetch_labels(accepted))  # labels may be new
            self._pending = None
            if not await self._switcher.continue_under(accepted):
                self._publish_unproven(accepted)
            return
        bad = self._acceptance.failure(accepted)
        if bad is not None:
            self._reporter.publish(accepted, bad.state, bad.reason)
            return
        began_s = time.monotonic()
        if accepted.manifest.rollout.canary_share and not has_failed_here:
            # While the device waits for canaries, the files stay on disk, not in memory.
            await self._unless_replaced(self._files.fetch(accepted))
            await self._unless_replaced(self._canary_gate.wait(accepted))
        files = await self._unless_replaced(self._files.fetch(accepted))
        if active is not None:
            delay_s = trial_delay_s(accepted.manifest.rollout, time.monotonic() - began_s)
            await self._unless_replaced(asyncio.sleep(delay_s))
        try:
            with self._noticed_if_long(accepted):
                # This may be hours later, and the operator may have been revoked.
                needs_disk = self._switcher.still_loaded(accepted) is None
                await asyncio.to_thread(
                    self._acceptance.accept_again, accepted, needs_disk=needs_disk
                )
                version, usual_ns = await self._try(accepted, files)
        except ManifestRefusedError as error:
            self._pending = None
            self._reporter.report_refusal(error, announce=True)
            if isinstance(error, CounterNotStoredError):
                self._checked = False
                raise RetryLaterError(FETCH_RETRY_S) from None
            return
        except FeatureMismatchError as error:
            await self._on_mismatch(accepted, error)
            return
        except VersionRejectedError as error:
            await self._on_failed(accepted, "failed", error.reason, str(error))
            return
        self._pending = None
        self._switcher.switch_to(accepted, version, usual_ns, was_unfit=unfit_state is not None)
        self._publish_unproven(accepted)

    def _publish_unproven(self, accepted: AcceptedManifest) -> None:
        """Publish that a version runs, unless its verdict follows at once."""
        if accepted.manifest.rollout.is_watched:
            self._reporter.publish(accepted, "watched")
        elif self._switcher.awaits_readings():
            self._reporter.publish(accepted, "active")

    async def _try(
        self, accepted: AcceptedManifest, files: Mapping[Kind, ModelFile]
    ) -> tuple[LoadedVersion, int | None]:
        """Run a version's trial in the worker that still has it loaded, or else in a new worker.

        Only a new worker can reject a version, since the loaded one may end during its trial.
        """
        switcher = self._switcher
        # The last proven version may not have started yet, but its cases hold.
        replaced = self.active or await asyncio.to_thread(self._acceptance.last_good)
        if loaded := switcher.still_loaded(accepted):
            again = self._trials.try_loaded(accepted, loaded, switcher.version, replaced)
            passed = await self._unless_replaced(again)
            if passed and switcher.still_loaded(accepted) is loaded:
                return passed
        await self._unless_replaced(switcher.end_standby())
        attempt = self._trials.try_version(accepted, files, switcher.version, replaced)
        return await self._unless_replaced(attempt)

    @contextlib.contextmanager
    def _noticed_if_long(self, accepted: AcceptedManifest) -> Iterator[None]:
        """Publish a `waiting` status if the trial takes long.

        The notice is cancelled when the trial ends, or it would overwrite a failure that other devices wait for.
        """
        text = "it is being loaded and tested"
        notice = asyncio.get_running_loop().call_later(
            NOTICE_S, self._reporter.publish, accepted, "waiting", text, logging.INFO
        )
        try:
            yield
        finally:
            notice.cancel()

    async def _complete_version(self) -> None:
        """Fetch the running version's Edge TPU file if it was unavailable earlier."""
        active, version = self._switcher.active, self._switcher.version
        if active is None or version is None or version.compiled is not None:
            return
        for file in (await self._files.fetch_compiled(active)).values():
            if self._switcher.add_compiled(version, file):
                async with self._storing:
                    await self._protect_running()

    async def _unless_replaced(self, step: Coroutine[None, None, T]) -> T:
        """Run a step and return its result, unless another manifest arrives first.

        Raises:
            _ReplacedError: Another manifest was published first.
        """
        working = asyncio.ensure_future(step)
        changed = asyncio.ensure_future(self._changed.wait())
        try:
            await asyncio.wait({working, changed}, return_when=asyncio.FIRST_COMPLETED)
            if not working.done():
                raise _ReplacedError
            return working.result()
        finally:
            await cancel_and_wait(working, changed)
            # A failed task and this frame form a cycle, which would keep the version's files in memory for hours.
            del working

    # Results.

    async def _on_proved(self, accepted: AcceptedManifest) -> None:
        if self._late_start is not None and self._late_start is not asyncio.current_task():
            self._late_start.cancel()  # this is the last good version now
        self._publish_result(accepted, "active", "")
        await run_to_completion(self._store_proven(accepted))

    async def _store_proven(self, accepted: AcceptedManifest) -> None:
        async with self._storing:
            await self._protect_running()
        until_then = f"version {accepted.manifest.version} would not be used after a restart"
        store = partial(self._acceptance.store_good, accepted)
        await self._late_writes.write("good", store, until_then)
        self._trials.finish(accepted)

    async def _protect_running(self) -> None:
        """Protect the files of the running version from eviction."""
        active, version = self._switcher.active, self._switcher.version
        if active is not None and version is not None:
            compiled = () if version.compiled is None else (version.compiled.sha256,)
            labels = active.manifest.labels
            beside = () if labels is None else (labels.sha256,)
            await self._protect(version.info.sha256, *compiled, *beside)

    async def _on_mismatch(self, accepted: AcceptedManifest, error: FeatureMismatchError) -> None:
        """Report a version whose trial has shown that it does not fit this device."""
        info = error.info if isinstance(error, InputMismatchError) else None
        if info is not None and (fit := self._fit_of(info)).state == NO_INPUT:
            await self._on_unfit(accepted, info, "waiting", f"{NO_INPUT}: {fit.detail}")
        else:
            await self._on_unfit(accepted, info, "failed", str(error))

    async def _on_unfit(
        self, accepted: AcceptedManifest, info: ModelInfo | None, state: ModelState, reason: str
    ) -> None:
        """Report a version that does not fit, without storing a failure. With `info`, later readings may fit it."""
        if state in BAD:
            self._reporter.count(WRONG_SHAPE, reason)
        self._publish_result(accepted, state, reason)
        if self._is_newest(accepted):
            self._unfit = None if info is None else _Unfit(accepted, info, state)
            await asyncio.to_thread(self._trials.cancel)

    async def _on_rolled_back(
        self, accepted: AcceptedManifest, info: ModelInfo, verdict: HealthVerdict
    ) -> None:
        reason = f"{verdict.reason}: {verdict.detail}"
        if verdict.reason == NO_REPLY and self._trials.allow_more_time(accepted):
            if self._pending is None:
                self._reporter.publish(accepted, "waiting", f"{reason}; will retry")
                self._pending = accepted
                self._changed.set()
            return
        self._reporter.resumed = self.active or self._reporter.resumed
        if verdict.reason == NO_INPUT:
            await self._on_unfit(accepted, info, "waiting", reason)
        elif verdict.reason == WRONG_SHAPE:
            await self._on_unfit(accepted, info, "rolled-back", reason)
        else:
            await self._on_failed(accepted, "rolled-back", verdict.reason, reason)

    async def _report_idle(self) -> None:
        """Report in the status that the running version is idle, as it lacks inferences or an agent, until that ends.

        While the version is idle, a crash of the device does not count against it, and its files are protected from
        eviction.
        """
        active, before = self.active, self._idle
        doubt = self._switcher.doubt and f"{NOT_PROVEN}: {self._switcher.doubt}"
        why = doubt if self._switcher.inferences else IDLE
        self._idle = active if why else None
        if active is None or (status := self._status_of_running(active)) is None:
            return
        is_watched = self._switcher.is_watching
        is_reported = status.reason.startswith((IDLE, NOT_PROVEN))
        if is_reported and status.reason != why:
            self._reporter.publish(active, status.state)
            if is_watched:
                await self._trials.count_crashes(active)
        elif self._idle is not None and self._idle is before and not status.reason:
            self._reporter.publish(active, status.state, why, logging.INFO)
            if is_watched:
                await self._pause_trial()

    async def _report_untried(self) -> None:
        """Report a version as `active` while it is untried, so that a rollout ends in a fleet that may not move."""
        active = self.active
        if active is None or (status := self._status_of_running(active)) is None:
            return
        if self._switcher.is_untried and status.reason != UNTRIED:
            self._reporter.publish(active, "active", UNTRIED, logging.INFO)
            await self._pause_trial()
        elif status.reason == UNTRIED and not self._switcher.is_untried:
            self._reporter.publish(active, "watched")
            await self._trials.count_crashes(active)

    def _status_of_running(self, active: AcceptedManifest) -> ModelStatus | None:
        """Return the published status if it says that this version runs, and no other one is being adopted."""
        status = self._reporter.status
        if self._pending is not None or status is None or status.manifest != active.sha256:
            return None
        return status if status.state in RUNNING else None

    async def _pause_trial(self) -> None:
        """Stop counting crashes of the device against the running version, and protect its files."""
        await asyncio.to_thread(self._trials.cancel)
        async with self._storing:
            await self._protect_running()

    async def _on_failed(
        self,
        accepted: AcceptedManifest,
        state: Literal["failed", "rolled-back"],
        kind: str,
        text: str,
    ) -> None:
        self._reporter.count(kind, text)
        reason = self._reporter.last_refused
        self._publish_result(accepted, state, reason)
        until_then = f"version {accepted.manifest.version} would be tried again after a restart"
        store = partial(self._acceptance.store_failed, accepted, state, reason)
        await self._late_writes.write("bad", store, until_then)
        self._trials.finish(accepted)

    def _is_newest(self, accepted: AcceptedManifest) -> bool:
        """Return whether no later manifest is in progress, or waits for inputs that fit it."""
        later = self._pending or (self._unfit.accepted if self._unfit is not None else accepted)
        return later.sha256 == accepted.sha256

    def _publish_result(self, accepted: AcceptedManifest, state: ModelState, reason: str) -> None:
        """Publish the outcome of a version's rollout, unless another manifest is being rolled out."""
        if self._is_newest(accepted):
            self._reporter.publish(accepted, state, reason)
        else:
            self._reporter.republish()


async def _repeat(
    step: Callable[[], Coroutine[None, None, None]], pause_s: Callable[[], float]
) -> None:
    """Run a step periodically until cancelled. Failures, such as a lack of threads, are logged and retried."""
    problem = ""
    while True:
        await asyncio.sleep(pause_s())
        try:
            await step()
        except Exception as error:
            if repr(error) != problem:
                logger.exception("a periodic check of the model failed, and will be repeated")
            problem = repr(error)

"""Switches between model versions, runs the new version's health window, and rolls back on failure.

A switch happens between two inferences, and is reverted as soon as the new version is unhealthy. Until a version is
proven, the last proven version stays loaded as a fallback for failed inferences; if none is proven, the first version
that ran does. If inferences are slow, the previous version is measured again before a rollback, because other load on
the device slows both. Afterwards the previous version stays on standby for an operator's rollback (`standby.py`).

A version with other inputs is not proven until it is known to fit this device's readings (`input_fit.py`), even without
a health window. So a parked rover can still return to the previous version when it drives again, also after a restart.

A version also fails if an agent that was up at the switch is lost or keeps crashing when the window ends. While it is
not clear whether that agent only restarts, the version stays watched. A version that replaces an unproven one also
answers for the agents that were up before that one, since the way back leads to the same fallback. Any other agent that
does not run is not the version's fault, but leaves it unproven. Neither applies to a return to an earlier version.

A robot without a permit withholds its results. A version that passes its window in that way is *untried*: the rollout
continues, but the version keeps its fallback, and its window begins again with its first published result.

Every version has passed its trial before (`trial.py`). If the very first version fails, there is no fallback, and no
inferences run.
"""

from __future__ import annotations

import asyncio
import time
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final, NamedTuple

from flockmq_agent.core.interfaces.agent_watch import AgentWatch, watch_no_agents
from flockmq_agent.core.interfaces.backend import InferenceError
from flockmq_agent.engine.model_kinds import Kind
from flockmq_agent.models.rollout.health import HealthVerdict, VersionHealth
from flockmq_agent.models.rollout.input_fit import (
    FITS,
    UNKNOWN,
    InputFit,
    ModelInputs,
    ResultCounts,
)
from flockmq_agent.models.rollout.standby import StandbyVersion, loads_alike
from flockmq_agent.models.rollout.trial import INFERENCES, inference_ns
from flockmq_broker.api.runtime import cancel_and_wait, start_task, wait_for_event

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Mapping

    from flockmq_agent.engine.failover_client import FailoverClient
    from flockmq_agent.engine.inference_client import InferenceClient
    from flockmq_agent.engine.results import ModelInfo
    from flockmq_agent.engine.versions import LoadedVersion, ModelFile
    from flockmq_agent.models.manifest import Manifest
    from flockmq_agent.models.rollout.acceptance import AcceptedManifest
    from flockmq_agent.models.rollout.error_comparison import ErrorComparison

CHECK_INTERVAL_S: Final = 0.25
"""Interval for checking for a lost worker, and whether the health window is over. A failed inference triggers a check
at once."""
PROBATION_S: Final = 30.0
"""How long the readings must keep fitting a version that they did not fit before, so that one stray reading does not
prove it. This is three times the default of `state_age_max_ms`, after which a value counts as missing. An estimate."""
NAMES_MAX: Final = 8
"""Number of files whose manifest is remembered: four versions with an Edge TPU file each. Results in progress
belong to the last two versions."""


class ComparedVersions(NamedTuple):
    """A version in its health window and the previous version, whose forecasts are being compared."""

    version: str
    previous: str
    clients: Mapping[str, InferenceClient]
    """By version name: the client that runs that version on the CPU."""
    errors: ErrorComparison


@dataclass(slots=True, eq=False)
class _InUse:
    accepted: AcceptedManifest
    version: LoadedVersion
    health: VersionHealth
    workers_lost: int
    agents: AgentWatch
    results_before: ResultCounts
    earlier_agents: AgentWatch | None = None
    """The watch that began with the first of the unproven versions that this one has replaced."""
    doubt: str = ""
    is_withheld: bool = False
    """Whether the version has given results, and all of them were withheld."""
    is_untried: bool = False
    proved: bool = False
    fit: InputFit = UNKNOWN
    probation_end_s: float | None = None


class VersionSwitcher:
    """Runs the versions of one model.

    Args:
        client: Runs the inferences.
        inputs: The source of the inputs.
        proved: Called when a version was healthy for its whole window.
        rolled_back: Called when a version was rolled back, with its description and the reason.
        watch_agents: Begins to watch the device's agents that are up now.
    """

    def __init__(
        self,
        client: FailoverClient,
        inputs: ModelInputs,
        proved: Callable[[AcceptedManifest], Awaitable[None]],
        rolled_back: Callable[[AcceptedManifest, ModelInfo, HealthVerdict], Awaitable[None]],
        watch_agents: Callable[[], AgentWatch] = watch_no_agents,
    ) -> None:
        self._client = client
        self._inputs = inputs
        self._proved = proved
        self._rolled_back = rolled_back
        self._watch_agents = watch_agents
        self._current: _InUse | None = None
        self._previous: _InUse | None = None
        """The previous version, kept loaded until the current one has passed its health window."""
        self._standby = StandbyVersion(client.retire)
        self._watching: asyncio.Task[None] | None = None
        self._tasks: set[asyncio.Task[None]] = set()
        """The task that monitors the current version's health, and earlier tasks that still report their verdict."""
        self._woken = asyncio.Event()
        self._manifest_by_file: dict[str, Manifest] = {}

    @property
    def active(self) -> AcceptedManifest | None:
        """The manifest of the running version."""
        return self._current.accepted if self._current is not None else None

    @property
    def version(self) -> LoadedVersion | None:
        """The running version, loaded."""
        return self._current.version if self._current is not None else None

    @property
    def inferences(self) -> int | None:
        """How many inferences the running version has made; None if none runs."""
        return self._current.health.inferences if self._current is not None else None

    @property
    def doubt(self) -> str:
        """Which agent keeps the running version from being proven; empty if none does."""
        return self._current.doubt if self._current is not None else ""

    @property
    def is_untried(self) -> bool:
        """Whether the running version has passed its health window, but only with results that were withheld."""
        return self._current is not None and self._current.is_untried

    @property
    def is_watching(self) -> bool:
        """Whether the running version may still be rolled back."""
        return self._watching is not None

    def awaits_readings(self) -> bool:
        """Return whether only later readings can show that the running version fits this device's inputs."""
        return self._current is not None and self._fit_of(self._current) == UNKNOWN

    @property
    def compared(self) -> ComparedVersions | None:
        """The versions whose forecasts are compared now, or None."""
        now, before = self._current, self._previous
        if now is None or before is None or not now.health.errors.is_open:
            return None
        names = now.accepted.manifest.version, before.accepted.manifest.version
        if names[0] == names[1]:
            return None  # the forecasts of equally named versions cannot be told apart
        clients = {names[0]: now.version.client, names[1]: before.version.client}
        return ComparedVersions(*names, clients, now.health.errors)

    def manifest_of(self, sha256: str) -> Manifest | None:
        """Return the manifest of a file that ran recently, or None."""
        return self._manifest_by_file.get(sha256)

    def still_loaded(self, accepted: AcceptedManifest) -> LoadedVersion | None:
        """Return the previous version if it is loaded and matches a manifest. It may be unloaded before `switch_to`."""
        target, before = accepted.manifest, self._previous
        if before is None:
            return self._standby.find(target)
        if target.rollout.is_watched:
            return None  # a version in its health window needs a fallback in another worker
        return before.version if loads_alike(before.accepted.manifest, target) else None

    async def end_standby(self) -> None:
        """Free the memory of the version on standby, before another version is loaded."""
        self._standby.end()
        await self._client.retired()

    def switch_to(
        self,
        accepted: AcceptedManifest,
        version: LoadedVersion,
        usual_ns: int | None,
        *,
        was_unfit: bool = False,
    ) -> None:
        """Use a version from the next inference on.

        Args:
            accepted: The version's manifest.
            version: The version, loaded and tried.
            usual_ns: Fastest inference of the running version on the CPU.
            was_unfit: Whether earlier readings did not fit the version, which puts it on probation.
        """
        now, before = self._current, self._previous
        usual = {} if usual_ns is None else {version.info.kind: usual_ns}
        if now is not None:
            usual |= now.health.fastest(kind for kind in Kind if kind.traits.has_own_worker)
        self._standby.end(unless=version)
        if before is None:
            self._previous = now
        elif before.version is version:
            self._previous = None
        self._current = self._in_use(accepted, version, usual)
        if now is not None and not now.proved:
            self._current.earlier_agents = now.earlier_agents or now.agents
        if was_unfit:
            self._current.probation_end_s = time.monotonic() + PROBATION_S
        self._apply()
        if self._watching is not None:
            self._watching.cancel()
        if before is not None and now is not None:
            self._client.retire(now.version)
        self._start_watching(self._current)

    def resume(self, accepted: AcceptedManifest, version: LoadedVersion) -> None:
        """Run a version that passed its health window before the device restarted."""
        self._current = self._in_use(accepted, version, {})
        self._current.proved = True
        self._apply()

    async def continue_under(self, accepted: AcceptedManifest) -> bool:
        """Apply a new manifest with the same files to the running version. Return whether its health window is over."""
        assert self._current is not None, "a version is running"
        self._current.accepted = accepted
        self._current.health.rollout = accepted.manifest.rollout
        self._record_version(accepted)
        if self._watching is not None:
            return False
        await self._proved(accepted)
        return True

    def add_compiled(self, version: LoadedVersion, file: ModelFile) -> bool:
        """Add an Edge TPU file that arrived late. Return whether its version runs and has passed its health window."""
        now = self._current
        if now is None or now.version is not version:
            return False
        now.version = version._replace(compiled=file)
        self._apply()
        return self._watching is None

    async def close(self) -> None:
        """Stop watching, and wait for verdicts that are being stored. The client ends the workers."""
        await cancel_and_wait(*self._tasks)
        self._standby.end()

    # Internal.

    def _in_use(
        self, accepted: AcceptedManifest, version: LoadedVersion, usual_ns: dict[Kind, int]
    ) -> _InUse:
        rollout = accepted.manifest.rollout
        health = VersionHealth(rollout, usual_ns, self._woken.set)
        lost = version.client.statistics().workers_lost
        return _InUse(accepted, version, health, lost, self._watch_agents(), self._inputs.results())

    def _record_version(self, accepted: AcceptedManifest) -> None:
        for variant in accepted.manifest.variants:
            self._manifest_by_file.pop(variant.content.sha256, None)
            self._manifest_by_file[variant.content.sha256] = accepted.manifest
        for oldest in [*self._manifest_by_file][:-NAMES_MAX]:
            del self._manifest_by_file[oldest]

    def _apply(self) -> None:
        now, before = self._current, self._previous
        # Record both again: either may still give results, whatever versions were tried in between.
        for active in (before, now):
            if active is not None:
                self._record_version(active.accepted)
        self._client.use(
            now.version if now is not None else None,
            before.version if before is not None else None,
        )
        self._client.watcher = now.health if now is not None else None
        self._inputs.on_switch()

    def _start_watching(self, version: _InUse) -> None:
        name = f"watching version {version.accepted.manifest.version}"
        self._watching = start_task(self._watch(version), name)
        self._tasks.add(self._watching)
        self._watching.add_done_callback(self._tasks.discard)

    async def _watch(self, watched: _InUse) -> None:
        """Watch a version until there is a verdict, then keep it or roll it back."""
        while (verdict := await self._verdict(watched)) is None:
            await wait_for_event(self._woken, CHECK_INTERVAL_S)
            self._woken.clear()
        self._watching = None
        before, self._previous = self._previous, None
        if not verdict.reason:
            watched.proved = True
            if before is not None:
                self._apply()  # the previous version is no longer the fallback
                self._standby.keep(before.accepted.manifest, before.version)
            await self._proved(watched.accepted)
            return
        if before is not None and not before.proved:
            before = self._in_use(before.accepted, before.version, {})
            self._start_watching(before)
        self._current = before
        self._apply()
        self._client.retire(watched.version)
        await self._rolled_back(watched.accepted, watched.version.info, verdict)

    def _fit_of(self, watched: _InUse) -> InputFit:
        """Return how a version fits the inputs. It is compared with the previous one until that is known."""
        end_s = watched.probation_end_s
        may_be_proven = end_s is None or time.monotonic() >= end_s
        if self._previous is None or (watched.health.inferences and may_be_proven):
            return FITS
        if watched.fit == UNKNOWN:
            fit = self._inputs.compare(watched.version.info, self._previous.version.info)
            if fit != FITS or end_s is None:  # only an inference ends a probation
                watched.fit = fit
        return watched.fit

    async def _verdict(self, watched: _InUse) -> HealthVerdict | None:
        fit = self._fit_of(watched)
        if fit.detail:
            return HealthVerdict(fit.state, fit.detail)
        health = watched.health
        counted = watched.version.client.statistics()
        if counted.workers_lost > watched.workers_lost:
            health.add_worker_loss(counted.last_loss)
        slow = health.slow()
        if slow is not None:
            kind, taken_ns = slow
            before_ns = await self._measure_previous(kind)
            if before_ns is not None:
                health.update_usual(kind, before_ns)
            if health.slow() is not None:
                took = f"an inference takes {taken_ns / 1e6:.1f} ms"
                usual = f", up from {before_ns / 1e6:.1f} ms" if before_ns is not None else ""
                return HealthVerdict("slow", took + usual)
        self._follow_withholding(watched)
        verdict = health.verdict(time.monotonic_ns())
        if verdict != HealthVerdict():
            return verdict
        if fit == UNKNOWN:
            return None
        if watched.is_withheld:
            # Going back needs no proof.
            watched.is_untried = health.rollout.is_watched and not health.rollout.is_urgent
            return None if watched.is_untried else verdict
        return _verdict_on_agents(watched)

    def _follow_withholding(self, watched: _InUse) -> None:
        """Let a version answer for the agents only from its first published result on."""
        now, before = self._inputs.results(), watched.results_before
        if now.published == before.published and now.withheld > before.withheld:
            watched.is_withheld, watched.agents = True, self._watch_agents()
        elif watched.is_withheld:
            watched.is_withheld = watched.is_untried = False
            watched.health.restart_window()

    async def _measure_previous(self, kind: Kind) -> int | None:
        """Measure the previous version now. Return its fastest inference, or None if it cannot be measured."""
        before = self._previous
        if before is None or kind.traits.has_own_worker:
            return None
        version = before.version
        try:
            return min(await inference_ns(version.client, version.info, INFERENCES))
        except InferenceError:
            return None


def _verdict_on_agents(watched: _InUse) -> HealthVerdict | None:
    """Return the verdict on a version that is otherwise healthy at the end of its window; None while it is open."""
    rollout, watched.doubt = watched.health.rollout, ""
    if not rollout.is_watched:
        return HealthVerdict()
    end_s = watched.health.window_end_s
    agents = watched.agents(end_s)
    failure = agents.failure
    if not rollout.is_urgent:
        watched.doubt = agents.doubt
        if agents.doubt and watched.earlier_agents is not None:
            failure = failure or watched.earlier_agents(end_s).failure
    if failure:
        return HealthVerdict("agent ended", failure)
    return None if agents.is_open or watched.doubt else HealthVerdict()

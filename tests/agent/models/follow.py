"""Runs a model follower with real workers and no mesh, with models that fail, and counts lost readings."""

import asyncio
import contextlib
import time
from functools import cache

import msgspec

from flockmq.models.packing.builder import VersionDescription, pack
from flockmq_agent.core.interfaces.agent_watch import AgentsVerdict
from flockmq_agent.core.signed_documents.history import ManifestHistory
from flockmq_agent.core.signed_documents.kinds import MODEL
from flockmq_agent.core.signed_documents.restorer import ManifestRestorer
from flockmq_agent.engine.failover_client import FailoverClient
from flockmq_agent.engine.input_age import InputAge
from flockmq_agent.engine.limits import InferenceLimits
from flockmq_agent.engine.model_kinds import SOURCE_KINDS, Kind
from flockmq_agent.inference.loop import InferenceLoop
from flockmq_agent.models.cases import Case, Expectation
from flockmq_agent.models.file_digests import digests_of
from flockmq_agent.models.manifest import (
    RolloutPolicy,
    Variant,
    encode_manifest,
    manifest_from_draft,
)
from flockmq_agent.models.packages.library import ModelLibrary
from flockmq_agent.models.packages.package import write_package
from flockmq_agent.models.packages.package_folder import PackageFolder
from flockmq_agent.models.rollout.acceptance import (
    ManifestValidator,
    manifest_digest,
)
from flockmq_agent.models.rollout.follower import ModelFollower
from flockmq_agent.models.rollout.follower_context import FleetStatus, FollowerContext
from flockmq_agent.models.rollout.input_fit import ModelInputs, ResultCounts
from flockmq_agent.models.transfer.content_store import ContentStore
from flockmq_broker.security.identity.limits import DAY_MS
from flockmq_broker.security.identity.member import Role, WallClockReading
from flockmq_broker.security.signing.model_envelope import write_envelope
from flockmq_broker.security.signing.model_key import ModelKey
from flockmq_broker.security.signing.model_trust import ModelTrust
from tests.agent.engine.processes import on_every_start
from tests.broker.security.identity.fleet import T_MS
from tests.broker.security.identity.fleet import FleetIdentities as TrustedFleet
from tests.support.paths import ROOT
from tests.support.waiting import until

DATA = ROOT / "tests" / "data" / "models"
SITE = "town"
TOPIC = f"flock/v1/{SITE}/model/occupancy"
DENSE, OTHER, WIDE = (
    (DATA / f"{name}.tflite").read_bytes() for name in ("dense", "dense_other", "dense_wide")
)

FAULTS = """
import os, time
from flockmq_agent.engine.runtimes import tflite
from flockmq_agent.engine.worker import protocol as wire
from flockmq_agent.core.interfaces.backend import InvokeFailed
made, invoke = tflite.TfliteBackend.__init__, tflite.TfliteBackend.invoke
run = tflite.TfliteBackend.run
def ill_made(self, interpreter, model, num_threads):
    self.ill = model[-16:].strip(b"-").decode("latin-1")
    self.invoked = 0
    if self.ill == "crash at load":
        os.abort()
    if self.ill == "hang at load":
        time.sleep(3600)
    if self.ill == "lies at load":
        wire.pack_loaded = lambda *_: b'["runs", [[-1, 4], "float32"], 5]'
    if self.ill == "lies of its time":
        time.perf_counter_ns = lambda: time.monotonic_ns() ** 2
    made(self, interpreter, model, num_threads)
def ill_invoke(self, features):
    self.invoked += 1
    if self.ill == "crash at sample" and self.invoked == 2:
        os.abort()
    if self.ill == "hang at sample" and self.invoked == 2:
        time.sleep(3600)
    if self.ill == "spoils input" and self.invoked == 2:
        features[...] = float("nan")
        raise InvokeFailed("as the test says")
    if self.ill == "slow":
        time.sleep(0.08)
    fail_later(self)
    return invoke(self, features)
def ill_run(self, arrays):
    fail_later(self)
    return run(self, arrays)
def fail_later(self):
    if self.ill == "later":
        if os.path.exists(folder + "/fail"):
            raise InvokeFailed("as the test says")
        if os.path.exists(folder + "/crash"):
            os.abort()
        if os.path.exists(folder + "/slow"):
            time.sleep(0.08)
tflite.TfliteBackend.run = ill_run
tflite.TfliteBackend.__init__, tflite.TfliteBackend.invoke = ill_made, ill_invoke
"""


def inject_faults(monkeypatch, folder):
    """Make models fail as the end of their bytes says. `later`: once there is a file for the fault in the folder."""
    on_every_start(monkeypatch, folder, f"folder = {str(folder)!r}\n{FAULTS}")


UNMET_CASES = (Case(name="huge", inputs={}, expect=(Expectation(output="y", min=1e9),)),)
"""A version with these cases fails its trial."""


def faulty(faults):
    """Return a model with this fault, otherwise like `OTHER`."""
    return OTHER + faults.encode().rjust(16, b"-")


@cache
def _draft_of(version, data):
    """Pack a model once for all tests, since packing runs it hundreds of times."""
    described = VersionDescription(
        "occupancy", version, "a test", RolloutPolicy(), 0.0, 1.0, 1, None
    )
    draft, _ = pack(described, [("a file", data)])
    return draft


def package(models, version, data, base=DENSE, **changes):
    """Write a version with the file `data` and the description of `base`."""
    draft = _draft_of(version, base)
    variants = (Variant(kind=Kind.TFLITE, content=digests_of(data)),)
    draft = msgspec.structs.replace(draft, version=version, variants=variants, **changes)
    write_package(models / f"occupancy-{version}", draft, {Kind.TFLITE: data})
    return draft


def good(models, version="1", data=DENSE, **changes):
    """Write a version whose description is right."""
    return package(models, version, data, data, **changes)


def payload(draft, counter, life_ms=600_000, site=SITE):
    """Return an unsigned manifest, for devices that accept those."""
    now_ms = time.time_ns() // 1_000_000
    made = {"counter": counter, "made_ms": now_ms - 1_000, "expires_ms": now_ms + life_ms}
    return write_envelope(encode_manifest(manifest_from_draft(draft, site=site, **made)))


def rivals(greater, lesser, counter):
    """Return manifests of two versions with the same counter; the first one wins."""
    # Digests depend on the time. Both manifests vary, since a fixed one may have a digest that few others are below.
    pairs = (
        (payload(greater, counter, life_ms), payload(lesser, counter, life_ms))
        for life_ms in range(600_000, 601_000)
    )
    return next(pair for pair in pairs if manifest_digest(pair[1]) < manifest_digest(pair[0]))


class Desk:
    """An operator's key in a fleet with identities, and the trust of its devices."""

    def __init__(self, directory):
        fleet = TrustedFleet(directory)
        fleet.join("desk", Role.OPERATOR)
        self._key = ModelKey(directory / "desk", T_MS)
        self.revoked = set()
        authority = (fleet.authority / "ca.pem").read_bytes()
        self.trust = ModelTrust("town", authority, lambda: self.revoked)

    def signed(self, draft, counter):
        """Return a manifest signed by the operator."""
        made = {"counter": counter, "made_ms": T_MS, "expires_ms": T_MS + 300 * DAY_MS}
        return self._key.sign(encode_manifest(manifest_from_draft(draft, site=SITE, **made)))


class NoNeighbours:
    """Neighbours without files, or with an error."""

    def __init__(self, store):
        self._store = store
        self.error = None

    def announce(self, content):
        pass

    async def fetch(self, content):
        if self.error is not None:
            raise self.error
        if not self._store.holds(content.sha256):
            await asyncio.Event().wait()

    def progress(self):
        return {}

    async def close(self):
        pass


class FollowerHarness:
    """Runs one device's follower with continuous readings, unless it is idle."""

    def __init__(self, directory, models, *, limits=None, trust=None, now_ms=None, idle=False):
        self.idle = idle
        self.statuses = []
        self.fleet = FleetStatus(frozenset(), {})
        self.mismatch = self.stop = ""
        self.agents = AgentsVerdict()
        self.put_back = []
        self.client = FailoverClient(limits or InferenceLimits())
        self.store = ContentStore(directory / "models-store")
        self.neighbours = NoNeighbours(self.store)
        library = ModelLibrary(PackageFolder(str(models)), self.store, self.neighbours)
        self.memory = ManifestHistory(directory / MODEL.file, lambda _: False)
        acceptance = ManifestValidator(
            TOPIC,
            trust,
            self.memory,
            lambda: WallClockReading(now_ms or time.time_ns() // 1_000_000, synchronised=True),
            SOURCE_KINDS,
            unsigned=trust is None,
        )
        around = FollowerContext(
            "me",
            self.statuses.append,
            lambda: 1,
            lambda: self.fleet,
            lambda _: self.mismatch,
            ManifestRestorer(
                lambda: len(self.fleet.alive),
                self.put_back.append,
                lambda: self.follower._topic_payload,
            ).restore,
            library.protect,
            float,
            inputs=ModelInputs(results=lambda: ResultCounts(len(self.decided), self.withheld)),
            watch_agents=lambda: lambda _: self.agents,
        )
        self.follower = ModelFollower(self.client, library, acceptance, around)
        self.decided = []
        self.loop = InferenceLoop(
            self.client, self._fill, self._decide, why_withheld=lambda: self.stop
        )
        self.submitted = 0

    def _fill(self, reading, into):
        into[...] = 0.5
        return InputAge(reading, 0)

    def _decide(self, decision):
        self.decided.append(decision)

    @property
    def withheld(self):
        return self.loop.statistics().withheld

    @property
    def status(self):
        return self.statuses[-1] if self.statuses else None

    @property
    def states(self):
        """Return each (version, state) in order."""
        told = [(status.version, status.state) for status in self.statuses]
        return [each for at, each in enumerate(told) if at == 0 or told[at - 1] != each]

    async def infer(self):
        """Submit a reading after each decision, until cancelled."""
        while True:
            if self.follower.active is not None and not self.idle:
                decided = len(self.decided) + self.withheld
                self.submitted += 1
                self.loop.submit_nowait(time.monotonic_ns())
                await until(lambda n=decided: len(self.decided) + self.withheld > n, "a decision")
            await asyncio.sleep(0.001)

    async def wait_for_status(self, version, state, running=...):
        """Wait for a status, and return it."""

        def said():
            status = self.status
            return (
                status is not None
                and (status.version, status.state) == (version, state)
                and running in {..., status.running}
            )

        try:
            await until(said, f"{version} {state}")
        except AssertionError:
            raise AssertionError(f"no {version} {state}: {self.statuses}") from None
        return self.status

    def lost(self):
        """Return the counts of readings without a decision."""
        counted = self.loop.statistics()
        return counted.failed, counted.superseded


async def begin(it, draft, counter=1):
    """Publish version 1, and wait until it makes decisions."""
    it.follower.on_manifest(payload(draft, counter))
    await it.wait_for_status("1", "active")
    await until(lambda: it.decided, "a decision")


def workers(it):
    """Return the process ids of all workers."""
    return [client.statistics().worker_pid for client in it.client._clients]


@contextlib.asynccontextmanager
async def running_follower(directory, models, **options):
    """Run a follower as a device does."""
    it = FollowerHarness(directory, models, **options)
    await it.client.start()
    tasks = [asyncio.create_task(each) for each in (it.follower.run(), it.loop.run(), it.infer())]
    try:
        yield it
        for task in tasks:
            assert not task.done(), task
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        await it.client.stop()

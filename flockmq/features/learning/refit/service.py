"""The service `flockmq-refit`, by which an operator has a device work on its examples.

Calls carry no proof of who is behind them, so each request is signed like a manifest. It names this device, the device
that gets the reply, and a session that this device has chosen. It is therefore useless at another place or time.

A device serves one refit at a time, and a new one replaces it. A job runs in the background, since a call lasts only
ten seconds. Each job is complete in itself, so the process that holds the features may end between two of them.
"""

from __future__ import annotations

import asyncio
import secrets
from typing import TYPE_CHECKING, Final

import msgspec

from flockmq.features.learning.refit.classifier import cpu_variants, version_id
from flockmq.features.learning.refit.fitter_process import (
    BUSY_FRACTION,
    FitterProcess,
    FitterSettings,
)
from flockmq.features.learning.refit.messages import (
    SIGNATURE_KIND,
    AddressedRequest,
    Count,
    Reply,
    Verify,
)
from flockmq_agent.models.errors import TransferError
from flockmq_broker.api.runtime import get_logger, run_to_completion, wait_for_event
from flockmq_broker.api.security import manifest_in, read_envelope

if TYPE_CHECKING:
    from pathlib import Path

    from flockmq.features.learning.refit.messages import Job, Request
    from flockmq_agent.core.parts.local_device import LocalDevice
    from flockmq_agent.models.manifest import Manifest
    from flockmq_agent.models.packages.library import ModelLibrary
    from flockmq_agent.models.rollout.follower import ModelFollower
    from flockmq_broker.api.node import Request as IncomingCall
    from flockmq_broker.api.security import ModelTrust

logger = get_logger(__name__)

POLL_S: Final = 2.0
"""How long a request for a result waits for the job to end."""
IDLE_S: Final = 600.0
"""Time without a request after which the process ends, as after Ctrl-C of the command. By default, the command waits
this long for the slowest device, so the others need not compute their features again."""
STARVED_S: Final = 10.0
"""Time over which a job must get BUSY_FRACTION from idle time. It outlasts a burst of work, such as loading a model."""


class _Session:
    """One refit of a version on this device."""

    def __init__(self, name: str, manifest: Manifest) -> None:
        self.name = name
        self.manifest = manifest
        self.number = -1
        """The number of the newest job."""
        self.job: Job | None = None
        """The newest job, until it begins."""
        self.reply = Reply()
        self.is_done = asyncio.Event()


class RefitService:
    """Answers the requests of `flockmq model refit`.

    Args:
        local_device: This device.
        trust: Verifies signatures; None in a fleet without identities, where every client is an operator.
        follower: Provides the running version.
        library: Provides its file.
        answers: The folder of kept answers; None if the device keeps none.
        lessons: The folder of lessons.
        teacher_share: The fraction of its inputs about which the device asks a teacher.
        uses_earlier_lessons: See `FitterSettings`.
    """

    def __init__(
        self,
        local_device: LocalDevice,
        trust: ModelTrust | None,
        follower: ModelFollower,
        library: ModelLibrary,
        answers: Path | None,
        lessons: Path,
        teacher_share: float,
        *,
        uses_earlier_lessons: bool = False,
    ) -> None:
        self._local_device = local_device
        self._trust = trust
        self._follower = follower
        self._library = library
        self._sources = str(answers or ""), str(lessons), teacher_share, uses_earlier_lessons
        self._offered = secrets.token_hex(16)
        """The name of the next session."""
        self._session: _Session | None = None
        self._process: FitterProcess | None = None
        self._requested = asyncio.Event()

    async def answer(self, call: IncomingCall) -> bytes:
        """Return the reply to a call."""
        try:
            request = await asyncio.to_thread(self._read, call)
        except (ValueError, RecursionError) as error:  # also those of msgspec and of signatures
            reply = Reply(
                refused=f"it accepts only a refit that an operator signs ({error!s:.300})"
            )
        else:
            reply = await self._reply(request)
        return msgspec.json.encode(reply)

    async def run(self) -> None:
        """Do the jobs one after the other, until cancelled."""
        while True:
            await self._requested.wait()
            try:
                await self._work_for(self._session)
            finally:
                if self._process is not None:
                    self._process.close()
                    self._process = None

    def _read(self, call: IncomingCall) -> Request:
        """Return the request in a call. Raises ValueError if it is not an operator's for this device."""
        if self._trust is not None:
            self._trust.verify_request(SIGNATURE_KIND, call.payload)
        signed = manifest_in(read_envelope(call.payload))
        read = msgspec.json.decode(signed, type=AddressedRequest)
        if (read.site, read.device, read.via) != (
            self._local_device.site,
            self._local_device.device,
            call.sender,
        ):
            raise ValueError("the request is for other devices")
        return read.request

    async def _reply(self, request: Request) -> Reply:
        if not request.session:
            return Reply(session=self._offered)
        is_new = request.session == self._offered
        if is_new and isinstance(request.job, Count) and (refused := self._begin(request.job)):
            return Reply(refused=refused)
        session = self._session
        if session is None or session.name != request.session:
            return Reply(refused="it has restarted, or another refit has begun there")
        if request.job is not None and request.number > session.number:
            session.number, session.job, session.reply = request.number, request.job, Reply()
            session.is_done.clear()
        if request.number != session.number:
            return Reply(refused="the request is outdated")
        if request.job is not None:
            self._requested.set()
            return Reply()
        await wait_for_event(session.is_done, POLL_S)
        if session.is_done.is_set() or self._process is None:
            return session.reply
        return Reply(progress=self._process.progress)

    def _begin(self, job: Count) -> str:
        """Begin the offered session, or return why not."""
        active = self._follower.active
        if active is None:
            return "it runs no version of the model"
        manifest = active.manifest
        if version_id(manifest) != job.version:
            return f"its answers are for version {manifest.version}, which it runs; refit the package of that version"
        logger.info("%s: refitting version %s", self._local_device.device, manifest.version)
        self._session, self._offered = _Session(self._offered, manifest), secrets.token_hex(16)
        if self._process is not None:
            self._process.kill()
        return ""

    async def _work_for(self, session: _Session | None) -> None:
        """Do a session's jobs, until it is over, idle or replaced."""
        while session is not None and session is self._session:
            self._requested.clear()
            job, session.job, number = session.job, None, session.number
            if job is not None:
                reply = await self._do(job, session.manifest)
                if number == session.number:
                    session.reply = reply
                    session.is_done.set()
                if reply.refused or isinstance(job, Verify):
                    return
            if not await wait_for_event(self._requested, IDLE_S):
                return

    async def _do(self, job: Job, manifest: Manifest, *, is_idle_only: bool = True) -> Reply:
        """Do a job in idle time or, if there is too little of that, again with a fraction of the CPU."""
        if self._process is None:
            variant = cpu_variants(manifest)[0]
            version = version_id(manifest)
            settings = FitterSettings(variant.kind, manifest.options, version, *self._sources)
            try:
                model = await self._library.read(variant.content, manifest.deltas)
                starting = asyncio.to_thread(
                    self._start, settings, model, is_idle_only=is_idle_only
                )
                await run_to_completion(starting)
            except (TransferError, OSError) as error:
                return Reply(refused=f"it cannot begin to fit: {error!s:.300}")
        assert self._process is not None
        if (reply := await _reply_unless_starved(self._process, job)) is not None:
            return reply
        logger.info(
            "%s: no core is idle, so the refit takes a share of one", self._local_device.device
        )
        self._process.close()
        self._process = None
        return await self._do(job, manifest, is_idle_only=False)

    def _start(self, settings: FitterSettings, model: bytes, *, is_idle_only: bool) -> None:
        self._process = FitterProcess(settings, model, is_idle_only=is_idle_only)


async def _reply_unless_starved(process: FitterProcess, job: Job) -> Reply | None:
    """Return the last reply to a job; None if the process was killed, since it found too little idle time."""
    doing = asyncio.ensure_future(asyncio.to_thread(process.do, job))
    try:
        while True:
            before_s = process.cpu_s()
            await asyncio.wait({doing}, timeout=STARVED_S)
            if doing.done():
                return doing.result()
            if process.is_idle_only and process.cpu_s() - before_s < BUSY_FRACTION * STARVED_S:
                return None
    finally:
        if not doing.done():
            process.kill()  # or the thread would wait for the job
            await doing

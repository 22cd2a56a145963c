"""Keeps one model's active version loaded on an Edge TPU, for `FailoverClient`.

The accelerator is open only while the version has a file for it, and `ownership.py` decides who gets it. A file is used
after it has loaded and passed its check. After a failure the accelerator is closed, and opened again with exponential
back-off. A wrong file, or a library that crashes, is not tried again until the version changes.

On a machine that has had an accelerator, a problem is reported if the CPU runs a version that has an Edge TPU file. A
file in the state folder remembers the accelerator across restarts. Nothing is reported if other models of the device
have priority, unless the key `edge_tpu` has displaced a camera's detector: users may think that this key only says
where the Coral is plugged in.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import logging
from dataclasses import replace
from typing import TYPE_CHECKING, Final, NamedTuple

from flockmq_agent.core.interfaces.backend import InferenceError, RuntimeUnavailable
from flockmq_agent.core.problems.finding import ProblemFinding
from flockmq_agent.engine.edge_tpu.hardware import Accelerator, find_accelerators
from flockmq_agent.engine.edge_tpu.ownership import (
    AcceleratorsTakenError,
    Owners,
    TpuPriority,
)
from flockmq_agent.engine.inference_client import InferenceClient
from flockmq_agent.engine.model_kinds import Kind, kind_of
from flockmq_agent.engine.runtimes.edgetpu import (
    LIBRARY,
    EdgeTpu,
    explain_crash,
)
from flockmq_agent.engine.tensors.compiled_order import InterfaceMismatchError
from flockmq_broker.api.runtime import cancel_and_wait, get_logger, time_limit_at

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from flockmq_agent.engine.limits import InferenceLimits
    from flockmq_agent.engine.tensors.image_input import Pixels
    from flockmq_agent.engine.versions import LoadedVersion

logger = get_logger(__name__)

RETRY_S: Final = 10.0
"""Polling interval for an accelerator that is missing or taken, and first back-off after a failure. An estimate."""
BACKOFF_MAX_S: Final = 300.0
"""Maximum back-off after failures in a row. Each attempt resets the accelerator, and may interrupt a model of lower
priority for some seconds. An estimate."""
INVOKE_TIMEOUT_S: Final = 2.0
"""Time-out of an inference on the Edge TPU. The slowest known first inference takes 154 ms (coral/edgetpu #451). Three
seconds without a result would be too long."""
NO_WAIT_S: Final = 0.001
"""Time that an inference waits for a lost Edge TPU worker, since the CPU can answer instead."""
NO_FILE: Final = "the version has no file for the Edge TPU"
PREPARING: Final = "it is being prepared"
SEEN_FILE: Final = "had-edge-tpu"
"""An empty file in the state folder of a device that has found an accelerator."""
LOST_S: Final = 5.0
"""How long a model may run on the CPU before a problem is reported. Releasing an accelerator takes some seconds."""

_NUMBERS: Final = itertools.count()
"""Numbers the runners in the order of their creation, which is the order of device.toml."""


class EdgeTpuPreference(NamedTuple):
    """A model's request for an Edge TPU."""

    name: str
    """The model's name in messages, such as `[model]`."""
    priority: TpuPriority
    device: str = ""
    """Selects the acceptable accelerators, such as `usb` or `pci:1`; empty for any.

    A selected accelerator is tried even if the kernel lists none, as in a container without sysfs.
    """
    library: str = LIBRARY


class EdgeTpuRunner:
    """Supervises the Edge TPU worker of one model. Call `start` first and `stop` last, in one event loop.

    Args:
        preference: Which accelerator the model wants.
        limits: Limits of the model's CPU workers.
        pixels: Image normalisation; see `InferenceClient`.
        nice: Niceness of the worker; see `InferenceClient`.

    Attributes:
        reason: Why the Edge TPU is not in use; empty if it is.
    """

    def __init__(
        self,
        preference: EdgeTpuPreference,
        limits: InferenceLimits,
        pixels: Pixels | None,
        nice: int,
    ) -> None:
        self.name = preference.name
        self.rank = (preference.priority, next(_NUMBERS))
        self.accelerator: Accelerator | None = None
        self.reason = NO_FILE
        self._preference = preference
        self._limits = replace(
            limits,
            invoke_timeout_s=min(INVOKE_TIMEOUT_S, limits.invoke_timeout_s),
            recovery_wait_s=NO_WAIT_S,
        )
        self._pixels = pixels
        self._nice = nice
        self._active: LoadedVersion | None = None
        """The model's active version."""
        self._target_version: LoadedVersion | None = None
        """The active version, unless it cannot run on an Edge TPU."""
        self._client: InferenceClient | None = None
        self._is_checked = False
        """Whether the worker has loaded the active version, and it has passed its check."""
        self._is_broken = False
        """Whether the worker has failed, and must be closed."""
        self._failures_in_row = 0
        self._failed_on: Accelerator | None = None
        self._retry_at_s = 0.0
        self._has_had_one = False
        self._seen_file: Path | None = None
        self._yields = False
        """Whether other models of this device have the accelerators."""
        self._owners: Owners | None = None
        self._changed = asyncio.Event()
        self._supervision: asyncio.Task[None] | None = None

    @property
    def is_available(self) -> bool:
        """Whether an accelerator is named in the configuration, is plugged in (even if taken), or was seen earlier."""
        return bool(self._preference.device or self._has_had_one or find_accelerators())

    def remember_in(self, state: Path) -> None:
        """Remember in a device's state folder that it has had an accelerator. Call this before `start`."""
        self._seen_file = state / SEEN_FILE
        self._has_had_one = self._seen_file.exists()

    def problems(self) -> Iterator[ProblemFinding]:
        """Yield a problem if the CPU runs a version that an accelerator should run."""
        has_file = self._active is not None and self._active.compiled is not None
        if not has_file or self.reason in {"", PREPARING}:
            return
        is_named = self._owners is not None and self._owners.is_named_by_a_model()
        if self._yields and is_named and self._preference.priority is TpuPriority.CAMERA:
            remedy = (
                "remove edge_tpu from [model], so that the camera's detector gets the Coral; if that model should keep "
                "the Coral, remove edge_tpu_model from [sensor], or publish the detector without its compiled file"
            )
        elif not self._yields and (self._preference.device or self._has_had_one):
            remedy = (
                "check the Coral's cable and power, and the compiled file; if you have removed the Coral for good, "
                f"delete {self._seen_file or SEEN_FILE} and restart"
            )
        else:
            return
        what = f"{self.name} runs on the CPU instead of the Edge TPU"
        yield ProblemFinding(
            "accelerator", what, self.reason, remedy, about=self.name, after_s=LOST_S
        )

    @property
    def in_use(self) -> str:
        """The name of the accelerator on which the model runs; empty if the CPU runs it."""
        return "" if self.client is None else str(self.accelerator or self._preference.device)

    @property
    def client(self) -> InferenceClient | None:
        """The client that runs the active version on the Edge TPU; None if the CPU has to."""
        client = self._client
        return client if self._is_checked and client is not None and client.ready else None

    def start(self) -> None:
        """Start the task that keeps the model's active version loaded on an accelerator."""
        self._owners = Owners.of_running_loop()
        self._owners.members.add(self)
        self._supervision = asyncio.create_task(self._supervise(), name=f"Edge TPU of {self.name}")

    async def stop(self) -> None:
        """Close the accelerator, and wait until its worker has ended."""
        supervision, self._supervision = self._supervision, None
        await cancel_and_wait(supervision)
        await self._close()
        self._active = self._target_version = None
        Owners.of_running_loop().members.discard(self)

    def use(self, version: LoadedVersion | None) -> None:
        """Set the model's active version, which is then loaded on the Edge TPU if it has a compiled file."""
        if version == self._active:
            return
        self._active = self._target_version = version
        self._is_checked, self._failures_in_row, self._retry_at_s = False, 0, 0.0
        if version is None or version.compiled is None:
            self._refuse(NO_FILE if self.is_available else "no Edge TPU is plugged in")
        elif kind_of(version.compiled.data) is not Kind.EDGETPU:
            self._refuse("its file for the Edge TPU was not compiled with edgetpu_compiler")
        else:
            self._set_reason(PREPARING, logging.DEBUG)
        self._changed.set()

    def note_success(self) -> None:
        """Record an inference on the Edge TPU, which resets the back-off."""
        self._failures_in_row = 0

    def note_failure(self, client: InferenceClient | None, reason: str) -> None:
        """Close the accelerator after a failure of its worker, and schedule the next attempt."""
        if client is not self._client or self._is_broken:
            return
        self._is_checked, self._is_broken, self._failed_on = False, True, self.accelerator
        if crash := explain_crash(reason):
            self._refuse(crash)
        else:
            self._set_reason(reason)
            self._retry_in(min(RETRY_S * 2 ** min(self._failures_in_row, 16), BACKOFF_MAX_S))
            if self.accelerator is not None:  # the wait for one to be plugged in does not grow
                self._failures_in_row += 1
        self._changed.set()

    async def give_up(self, reason: str) -> None:
        """Release the accelerator for a model of higher priority, and schedule an attempt to get one again."""
        self._yields = True
        self._set_reason(reason)
        self._retry_in(RETRY_S)
        self._changed.set()
        await self._close()

    async def _supervise(self) -> None:
        """Keep the wanted version on an accelerator, until cancelled."""
        loop = asyncio.get_running_loop()
        while True:
            self._changed.clear()
            if self._target_version is None or self._is_broken:
                await self._close()
            if self._target_version is not None and not self._is_checked:
                if loop.time() >= self._retry_at_s:
                    await self._attempt(self._target_version)
                    continue
                deadline = self._retry_at_s
            else:
                deadline = None
            with contextlib.suppress(TimeoutError):
                async with time_limit_at(deadline):
                    await self._changed.wait()

    async def _attempt(self, version: LoadedVersion) -> None:
        """Try once to get an accelerator, and to load and check a version on it."""
        assert version.compiled is not None, "a wanted version has the file"
        client = self._client
        try:
            if client is None:
                async with Owners.of_running_loop().opening:
                    if version is not self._target_version or not await self._acquire():
                        return
                    client = self._client = self._new_client()
                    await client.start()
            info = await client.load(*version.compiled, Kind.EDGETPU, like=version.info)
            wrong = await version.check(version.client, client, info)
        except InterfaceMismatchError as mismatch:
            wrong = mismatch.reason
        except Exception as problem:  # noqa: BLE001 - the supervision must go on; unexpected ones are logged
            if version is self._target_version:
                self.note_failure(client, self._describe(problem))
            elif client is self._client:  # the next version starts afresh, without back-off
                self._is_broken = True
            return
        if version is not self._target_version or client is not self._client or self._is_broken:
            return
        if wrong:
            self._refuse(wrong)
        else:
            self._is_checked = True
            self._set_reason("")

    def _describe(self, problem: Exception) -> str:
        """Return the reason for a failed attempt. Log an unexpected exception, unless it repeats."""
        if isinstance(problem, InferenceError | OSError):
            return str(problem)
        reason = f"unexpected error: {type(problem).__name__}: {problem}"
        if reason != self.reason:
            logger.error("Edge TPU of %s: unexpected error", self.name, exc_info=problem)
        return reason

    async def _acquire(self) -> bool:
        """Become the owner of an accelerator. Return False, and schedule the next attempt, if there is none."""
        candidates, self._yields = find_accelerators(self._preference.device), False
        if candidates and not self._has_had_one:
            self._has_had_one = True
            if self._seen_file is not None:
                with contextlib.suppress(OSError):  # it then holds until a restart
                    await asyncio.to_thread(self._seen_file.touch)
        if not candidates and self._preference.device:
            return True  # the library may find one that the kernel does not list here
        if not candidates:
            self._set_reason("no Edge TPU is plugged in", logging.DEBUG)
        else:
            candidates.sort(key=lambda candidate: candidate == self._failed_on)
            try:
                self.accelerator = await Owners.of_running_loop().take(self, candidates)
            except RuntimeUnavailable as problem:
                self._yields = isinstance(problem, AcceleratorsTakenError)
                self._set_reason(problem.reason)
            else:
                return True
        self._retry_in(RETRY_S)
        return False

    def _new_client(self) -> InferenceClient:
        device = self.accelerator.library_option() if self.accelerator else self._preference.device
        client = InferenceClient(
            self._limits,
            kinds=(Kind.EDGETPU,),
            edge_tpu=EdgeTpu(self._preference.library, device),
            pixels=self._pixels,
            nice=self._nice,
            on_loss=lambda reason: self.note_failure(client, f"its worker {reason}"),
        )
        return client

    async def _close(self) -> None:
        """End the worker, and only then release its accelerator."""
        client = self._client
        self._is_checked, self._is_broken = False, True
        if client is not None:
            await client.stop()
        if client is self._client:
            self._client, self.accelerator, self._is_broken = None, None, False

    def _refuse(self, reason: str) -> None:
        """Leave the active version on the CPU, since another attempt would fail too."""
        self._target_version = None
        has_file = self._active is not None and self._active.compiled is not None
        self._set_reason(reason, logging.WARNING if has_file else logging.DEBUG)

    def _retry_in(self, pause_s: float) -> None:
        self._retry_at_s = asyncio.get_running_loop().time() + pause_s

    def _set_reason(self, reason: str, level: int = logging.WARNING) -> None:
        """Record why the Edge TPU is not in use, or with an empty reason that it is, and log each change."""
        if reason == self.reason:
            return
        self.reason = reason
        if reason:
            logger.log(level, "%s runs on the CPU; Edge TPU: %s", self.name, reason)
        else:
            logger.info("%s runs on the Edge TPU %s", self.name, self.accelerator or "")

"""Runs a `Fitter` in a process of its own, which yields the CPU to all others.

With the policy SCHED_IDLE, the kernel preempts the process as soon as the device or a worker wakes. On cores that are
never idle, that leaves it 0.3 % of one, and a refit would take hours. The device then replaces it with a process that
gets BUSY_FRACTION; only a privileged user could change the policy back. If memory runs out, the kernel ends this
process first. It also ends when the device closes its connection.

The device sends the settings, the model's file, and then one job after the other. The process answers each job with
replies in JSON, of which the last has a result or a refusal.
"""

from __future__ import annotations

import os
import socket
import subprocess
import sys
import threading
from contextlib import suppress
from multiprocessing.connection import Connection
from pathlib import Path
from typing import TYPE_CHECKING, Final

import msgspec
import numpy as np

from flockmq.features.learning.refit.example_files import files_of_device
from flockmq.features.learning.refit.fitter import Fitter
from flockmq.features.learning.refit.messages import Count, Fit, Fitted, Job, Matrix, Reply
from flockmq_agent.contract.errors import ModelUnusable
from flockmq_agent.core.interfaces.backend import InferenceError
from flockmq_agent.engine.model_kinds import Kind  # noqa: TC001 - msgspec reads the annotations
from flockmq_agent.engine.model_options import ModelOptions  # noqa: TC001 - msgspec reads the annotations
from flockmq_agent.engine.worker.fork_server.process import worker_environment

if TYPE_CHECKING:
    from collections.abc import Callable

    from flockmq.features.learning.refit.messages import Result

BUSY_FRACTION: Final = 0.05
"""The fraction of one core that fitting takes from a device without idle time. That is 30 s of CPU time in the 600 s
that a step may last, or 200 examples of 150 ms."""
NICE: Final = 13
"""The niceness at which Linux gives a process BUSY_FRACTION beside an ordinary one: their weights are 56 and 1,024."""
OOM_SCORE: Final = 1000


class FitterSettings(msgspec.Struct, frozen=True):
    """The version to refit, and where the device has its examples."""

    kind: Kind
    options: ModelOptions
    version: str
    """The version's `version_id`."""
    answers: str
    """The folder of kept answers; empty if the device keeps none."""
    lessons: str
    teacher_share: float
    uses_earlier_lessons: bool = False
    """Whether the device has opted in for the lessons without `for_refits`."""


class DeviceFitter:
    """Does an operator's jobs on a device's examples. The arguments and errors are those of `Fitter`."""

    def __init__(
        self, settings: FitterSettings, model: bytes, on_progress: Callable[[float], None]
    ) -> None:
        files = files_of_device(
            settings.lessons,
            settings.answers,
            settings.version,
            settings.options,
            uses_earlier_lessons=settings.uses_earlier_lessons,
        )
        self._fitter = Fitter(settings.kind, settings.options, model, files, on_progress)
        self._teacher_share = settings.teacher_share

    def do(self, job: Job) -> Result:
        """Return the result of a job. Raises ValueError with a clause, or InvokeFailed."""
        if isinstance(job, Count):
            return self._fitter.count(self._teacher_share)
        classes, features = np.array(job.classes), self._fitter.features
        change = np.zeros((len(classes), features + 1))
        if job.change is not None:
            change = job.change.array(len(classes), features)
        if isinstance(job, Fit):
            return Fitted(Matrix.of(self._fitter.fit(classes, change, job.devices)))
        return self._fitter.verify(classes, change)


class FitterProcess:
    """The device's handle on the process. Starting it and `do` block. Raises OSError if it cannot be started."""

    def __init__(self, settings: FitterSettings, model: bytes, *, is_idle_only: bool) -> None:
        self.is_idle_only = is_idle_only
        """Whether it gets only the CPU time that no other process wants."""
        self.progress = 0.0
        """The fraction of the present job that is done."""
        self._unsent = [msgspec.json.encode(settings), model]
        self._socket, theirs = socket.socketpair()
        with theirs:
            try:
                self._process = subprocess.Popen(  # noqa: S603 - this module
                    [sys.executable, "-P", "-m", __name__, str(theirs.fileno())],
                    stdin=subprocess.DEVNULL,
                    stdout=subprocess.DEVNULL,
                    stderr=subprocess.DEVNULL,
                    pass_fds=[theirs.fileno()],
                    env=worker_environment(),
                    # Ctrl-C is for the device. A new session would get a CPU share of its own (autogroup).
                    process_group=0,
                )
            except OSError:
                self._socket.close()
                raise
        lower_priority(self._process.pid, is_idle_only=is_idle_only)
        # On a busy machine, even ending takes this process long, so the device never waits for that.
        threading.Thread(target=self._process.wait, name="fitter's end", daemon=True).start()

    def do(self, job: Job) -> Reply:
        """Return the last reply to a job."""
        self.progress = 0.0
        messages, self._unsent = [*self._unsent, msgspec.json.encode(job)], []
        try:
            with Connection(os.dup(self._socket.fileno())) as connection:
                for message in messages:
                    connection.send_bytes(message)
                while True:
                    reply = msgspec.json.decode(connection.recv_bytes(), type=Reply)
                    if reply.result is not None or reply.refused:
                        return reply
                    self.progress = reply.progress
        except (EOFError, OSError):
            return Reply(refused="its fitting process has exited, perhaps for lack of memory")

    def cpu_s(self) -> float:
        """Return the CPU time that the process has used; 0 if it has ended."""
        try:
            fields = (
                Path(f"/proc/{self._process.pid}/stat").read_bytes().rpartition(b")")[2].split()
            )
        except OSError:
            return 0.0
        user_ticks, system_ticks = map(int, fields[11:13])
        return (user_ticks + system_ticks) / os.sysconf("SC_CLK_TCK")

    def kill(self) -> None:
        """End the process, and let `do` return."""
        self._process.kill()
        with suppress(OSError):
            self._socket.shutdown(socket.SHUT_RDWR)

    def close(self) -> None:
        """End the process for good. No job may be in progress."""
        self.kill()
        self._socket.close()


def lower_priority(pid: int, *, is_idle_only: bool) -> None:
    """Let a process yield its CPU and its memory to all others, as far as the system allows."""
    with suppress(OSError):
        os.setpriority(os.PRIO_PROCESS, pid, NICE)
    with suppress(OSError):  # SCHED_BATCH preempts nobody when it wakes
        policy = os.SCHED_IDLE if is_idle_only else os.SCHED_BATCH
        os.sched_setscheduler(pid, policy, os.sched_param(0))
    with suppress(OSError):
        Path(f"/proc/{pid}/oom_score_adj").write_text(str(OOM_SCORE), encoding="ascii")


def _serve(device: Connection) -> None:
    """Do the device's jobs. Raises EOFError when it has closed the connection."""

    def send(reply: Reply) -> None:
        device.send_bytes(msgspec.json.encode(reply))

    settings = msgspec.json.decode(device.recv_bytes(), type=FitterSettings)
    model, fitter = device.recv_bytes(), None
    while True:
        job: Job = msgspec.json.decode(device.recv_bytes(), type=Job)
        try:
            fitter = fitter or DeviceFitter(
                settings, model, lambda done: send(Reply(progress=done))
            )
            send(Reply(result=fitter.do(job)))
        except (ValueError, ModelUnusable, InferenceError) as error:
            send(Reply(refused=f"the model cannot be refitted there: {error!s:.300}"))


if __name__ == "__main__":
    with suppress(EOFError, ConnectionError):
        _serve(Connection(int(sys.argv[1])))

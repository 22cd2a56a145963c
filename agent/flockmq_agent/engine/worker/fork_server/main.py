"""The fork server (zygote): imports what a worker needs, then forks workers on request.

Starting Python and importing numpy takes nearly all the time of starting a worker. Forks skip both, and share the
memory of the imports. Measured: a start takes 5 to 8 ms of CPU time instead of 125 ms; a killed worker is replaced,
with its model, after 19 to 38 ms instead of 156 to 212 ms; and each worker has 13 MB of private memory instead of 26
MB. The fork server itself has 3 MB of private memory.

Each request carries the descriptors for one worker. The reply contains a pidfd, which is opened before the worker can
be reaped, so the device never signals a process id that was reused. The fork server reaps its workers and reports their
exit status. It runs no model, and imports only modules that start no threads: a fork does not inherit threads, but does
inherit the locks that they held. LiteRT starts no threads. ONNX Runtime does, so only the worker imports it. After the
imports, `gc.freeze` keeps the garbage collector from writing to shared pages.

The forkserver of `multiprocessing` is not used: it would import the device's main module and keep a resource tracker
process, and it provides neither a pidfd nor the worker's standard error.

If the kernel refuses a fork, the reply contains the reason. The fork server exits when the device's socket closes;
workers have their own sockets. Signals to the process group are handled by the device. `flockmq run` forks the first
fork server (`bootstrap.py`). Otherwise the device starts this module with `python -m
flockmq_agent.engine.worker.fork_server.main` (`process.py`).
"""

from __future__ import annotations

import contextlib
import gc
import os
import select
import signal
import socket
import sys
import traceback
from pathlib import Path
from typing import Final, NoReturn

from flockmq_agent.engine.runtimes import tflite
from flockmq_agent.engine.runtimes.registry import find_runtime
from flockmq_agent.engine.worker import main as worker
from flockmq_agent.engine.worker import protocol as wire
from flockmq_agent.engine.worker.protocol import Verb, WorkerMessage
from flockmq_agent.engine.worker.settings import WorkerSettings
from flockmq_broker.api.runtime import open_process

OOM_SCORE: Final = 500
DESCRIPTORS: Final = 3
"""Descriptors in a request: the worker's socket, the shared memory, and its standard error."""


class ForkServer:
    """Forks workers for the device at the other end of a socket."""

    def __init__(self, device: socket.socket) -> None:
        self._device = device
        self._poll = select.poll()
        self._poll.register(device, select.POLLIN)
        self._workers: dict[int, tuple[int, int]] = {}
        """Maps each worker's pidfd to its request number and process id."""

    def serve(self) -> None:
        """Fork and reap workers until the device closes the socket."""
        self._device.send(WorkerMessage(Verb.READY).pack())
        while True:
            for descriptor, _ in self._poll.poll():
                if descriptor in self._workers:
                    self._reap(descriptor)
                elif not self._answer():
                    return

    def _answer(self) -> bool:
        """Handle one request. Return False if the device has closed the socket."""
        packet, descriptors, _, _ = socket.recv_fds(
            self._device, wire.MESSAGE_BYTES_MAX, DESCRIPTORS, socket.MSG_CMSG_CLOEXEC
        )
        if not packet:
            return False
        request = WorkerMessage.unpack(packet)
        try:
            pid, pidfd = self._fork(WorkerSettings.unpack(request.tail), descriptors)
        except (OSError, ValueError) as problem:
            self._device.send(
                WorkerMessage(Verb.FAILED, request.number, 0, str(problem).encode()).pack()
            )
            return True
        finally:
            # An open copy of the socket would keep the worker alive after the device ended.
            for descriptor in descriptors:
                os.close(descriptor)
        self._workers[pidfd] = request.number, pid
        self._poll.register(pidfd, select.POLLIN)
        socket.send_fds(
            self._device, [WorkerMessage(Verb.FORKED, request.number, pid).pack()], [pidfd]
        )
        return True

    def _fork(self, settings: WorkerSettings, descriptors: list[int]) -> tuple[int, int]:
        """Return the worker's process id and a pidfd. Raises OSError, ValueError."""
        channel, memory, errors = descriptors
        pid = os.fork()
        if pid == 0:
            self._become_worker(settings, channel, memory, errors)
        try:
            return pid, open_process(pid)
        except OSError:
            os.kill(pid, signal.SIGKILL)
            os.waitpid(pid, 0)
            raise

    def _become_worker(
        self, settings: WorkerSettings, channel: int, memory: int, errors: int
    ) -> NoReturn:
        """Run the worker in this forked process, then exit."""
        status = 1
        try:
            os.dup2(errors, sys.stderr.fileno())
            os.close(errors)
            self._device.close()
            for pidfd in self._workers:
                os.close(pidfd)
            worker.run(settings, channel, memory, find_runtime)
            status = 0
        except BaseException:  # noqa: BLE001 - the device reads the traceback from standard error
            traceback.print_exc()
        finally:
            os._exit(status)

    def _reap(self, pidfd: int) -> None:
        """Reap a worker that has ended, and report its status."""
        number, pid = self._workers.pop(pidfd)
        self._poll.unregister(pidfd)
        os.close(pidfd)
        _, status = os.waitpid(pid, 0)
        self._device.send(WorkerMessage(Verb.ENDED, number, status).pack())


def serve(device: socket.socket) -> None:
    """Import what workers need, and serve requests until the device closes the socket."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    signal.signal(signal.SIGTERM, signal.SIG_IGN)
    signal.signal(signal.SIGHUP, signal.SIG_IGN)
    signal.signal(signal.SIGALRM, signal.SIG_DFL)
    # If memory runs out, the kernel should kill the workers and the fork server, which are restarted, and not the
    # broker.
    with contextlib.suppress(OSError):
        Path("/proc/self/oom_score_adj").write_text(str(OOM_SCORE), encoding="ascii")
    tflite.preload()
    gc.collect()
    gc.freeze()
    # Ignore errors if the device closed the socket before reading.
    with device, contextlib.suppress(BrokenPipeError, ConnectionResetError):
        ForkServer(device).serve()


def main() -> None:
    """Serve the device on the socket named on the command line."""
    device = int(sys.argv[1])
    # uvloop leaks descriptors to child processes, such as a second copy of the pipe for standard error. Workers would
    # inherit that copy, and the device would not see end-of-file after the fork server was killed.
    for descriptor in [int(entry.name) for entry in Path("/proc/self/fd").iterdir()]:
        if descriptor > sys.stderr.fileno() and descriptor != device:
            with contextlib.suppress(
                OSError
            ):  # the descriptor used for the listing is already closed
                os.close(descriptor)
    serve(socket.socket(fileno=device))


if __name__ == "__main__":
    main()

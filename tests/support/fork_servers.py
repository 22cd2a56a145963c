"""Starts the fork servers of inference workers (`fork_server/main.py`) and the roles of benchmarks
(bench/common/role.py) in a fraction of the processor time.

A process that has imported what they need forks one whenever a test starts it, or a role starts workers. It ends with
the tests. Tests of the fork server itself use the fixture `own_fork_server` instead.
"""

import asyncio
import contextlib
import gc
import json
import os
import select
import signal
import socket
import subprocess
import sys
import threading
import traceback
from importlib import import_module
from pathlib import Path

from flockmq_agent.core.interfaces.backend import RuntimeUnavailable
from flockmq_broker.base.runtime.descriptors import kill_process, open_process
from tests.support.paths import ROOT

FORK_SERVER = "flockmq_agent.engine.worker.fork_server.main"
ONNX = "flockmq_agent.engine.runtimes.onnx"
ROLE = "bench.common.role"
REQUEST_BYTES_MAX = 128 * 1024
"""The environment of a process."""

start_program = asyncio.create_subprocess_exec


class ForkedProcess:
    """A process that is no child of this one, as far as its users need it."""

    def __init__(self, pid, pidfd):
        self.pid = pid
        self._pidfd = pidfd

    def kill(self):
        if self._pidfd is None:
            raise ProcessLookupError
        kill_process(self._pidfd)

    async def wait(self):
        """Wait for its end, of which only its parent learns the status."""
        if self._pidfd is None:
            return
        loop, ended = asyncio.get_running_loop(), asyncio.Event()
        loop.add_reader(self._pidfd, ended.set)
        await ended.wait()
        loop.remove_reader(self._pidfd)
        os.close(self._pidfd)
        self._pidfd = None


class ForkedRole(ForkedProcess):
    """A process with pipes for its standard input and output."""

    async def open(self, to_input, from_output, limit):
        """Use these sockets as pipes."""
        _, self.stdin = await asyncio.open_connection(sock=to_input)
        self.stdout, self._output = await asyncio.open_connection(sock=from_output, limit=limit)

    async def wait(self):
        """Wait for its end, and close its output."""
        await super().wait()
        self._output.close()


class Preloader:
    """Starts fork servers and roles for this process, by forking them from one that has their imports loaded.

    Args:
        forker: A socket to the process that forks; None to start it when it is needed.
    """

    def __init__(self, forker=None):
        self._starting = threading.Lock()
        self._forker = forker
        # Not that of the first test that needs a fork server, which may contain faults for this test alone.
        self._environment = os.environ | {"OPENBLAS_NUM_THREADS": "1"}

    async def start(self, *command, **options):
        """Start a program like `asyncio.create_subprocess_exec`, but fork it if it is a fork server or a role."""
        if FORK_SERVER in command:
            return await self._fork(ForkedProcess, command, options, int(command[-1]))
        if ROLE not in command or options["env"]["PYTHONPATH"] != str(ROOT):  # or another checkout
            return await start_program(*command, **options)
        (to_input, its_input), (from_output, its_output) = socket.socketpair(), socket.socketpair()
        with its_input, its_output:
            role = await self._fork(
                ForkedRole, command, options, its_input.fileno(), its_output.fileno()
            )
        await role.open(to_input, from_output, options["limit"])
        return role

    async def _fork(self, kind, command, options, *descriptors):
        if self._forker is None:
            await asyncio.to_thread(self._start_forker)
        module, argument = command[-2:]
        request = json.dumps([module, argument, dict(options["env"])]).encode()
        errors = options["stderr"]
        errors = errors if isinstance(errors, int) else errors.fileno()
        socket.send_fds(self._forker, [request], [errors, *descriptors])
        pid, (pidfd,), _, _ = socket.recv_fds(self._forker, 100, 1)
        return kind(int(pid), pidfd)

    def _start_forker(self):
        """Start the process that forks, and wait until it has imported everything."""
        with self._starting:
            if self._forker is not None:
                return
            ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
            with theirs:
                subprocess.run(
                    [sys.executable, "-m", "tests.support.fork_servers", str(theirs.fileno())],
                    stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, pass_fds=[theirs.fileno()],
                    env=self._environment, cwd=ROOT, check=True,
                )  # fmt: skip
            assert ours.recv(100) == b"ready"
            self._forker = ours

    def end(self):
        """End the process that forks."""
        if self._forker is not None:
            self._forker.close()


def run_site_customisation():
    """Run what a test makes Python do at its start; see `on_every_start` in engine/processes.py."""
    for folder in os.environ["PYTHONPATH"].split(os.pathsep):
        path = Path(folder) / "sitecustomize.py"
        if path.exists():
            exec(path.read_text(), {})


def fork_programs(tests):
    """Fork a program for each request, until the tests have ended."""
    import_module(FORK_SERVER).tflite.preload()
    # A real fork server leaves this to each worker. Without telemetry, the pinned version starts no thread here.
    with contextlib.suppress(RuntimeUnavailable):
        import_module(ONNX).find_runtime()
    gc.collect()
    gc.freeze()
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)  # so that the kernel reaps them
    tests.send(b"ready")
    clients = {tests.fileno(): tests}  # the others are roles
    poll = select.poll()
    poll.register(tests, select.POLLIN)
    while True:
        for number, _ in poll.poll():
            request, descriptors, _, _ = socket.recv_fds(clients[number], REQUEST_BYTES_MAX, 3)
            if request:
                role = fork_program(clients, number, json.loads(request), descriptors)
                clients[role.fileno()] = role
                poll.register(role, select.POLLIN)
            elif clients[number] is tests:
                return
            else:
                poll.unregister(number)
                clients.pop(number).close()


def fork_program(clients, number, request, descriptors):
    """Fork a program for this client; return a socket for what the program requests itself."""
    module, argument, environment = request
    if module == ROLE:
        import_module("flockmq.device")  # what most of them need
    ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    pid = os.fork()
    if pid == 0:
        for each in (*clients.values(), ours):
            each.close()
        try:
            run_program(module, argument, environment, descriptors, theirs)
        except BaseException:  # noqa: BLE001 - whoever started it reads it from standard error
            traceback.print_exc()
            os._exit(1)
        os._exit(0)
    pidfd = open_process(pid)
    socket.send_fds(clients[number], [b"%d" % pid], [pidfd])
    theirs.close()
    for descriptor in (pidfd, *descriptors):
        os.close(descriptor)
    return ours


def run_program(module, argument, environment, descriptors, forker):
    """Run a program in this process, as if it had been started."""
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    errors, *others = descriptors
    os.dup2(errors, sys.stderr.fileno())
    os.close(errors)
    os.environ.clear()
    os.environ.update(environment)
    if module == FORK_SERVER:
        forker.close()
        argument = str(*others)
        run_site_customisation()
    else:
        os.setsid()
        for standard, descriptor in enumerate(others):
            os.dup2(descriptor, standard)
            os.close(descriptor)
        asyncio.create_subprocess_exec = Preloader(forker).start
    sys.argv[1:] = [argument]
    import_module(module).main()


if __name__ == "__main__":
    if os.fork() == 0:  # so that tests find no other child than theirs
        with socket.socket(fileno=int(sys.argv[1])) as to_tests, contextlib.suppress(OSError):
            fork_programs(to_tests)

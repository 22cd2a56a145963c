"""Devices in processes that can be killed: the controlling end of child.py."""

import asyncio
import contextlib
import signal
import sys

from tests.support.waiting import until


class Child:
    """A device in another process; see child.py. Can be started again after a kill."""

    def __init__(self, name, state, *options):
        self.device = name
        self.port = 0
        self.tried = self.kept = -1
        """The last number that was published, and the last that was acknowledged."""
        self.doubtful = set()
        """Numbers that were published and not acknowledged when it was killed."""
        self._arguments = [name, str(state), *options]
        self._process = None
        self._reading = None

    async def boot(self, *to):
        self.port = 0
        self._process = await asyncio.create_subprocess_exec(
            sys.executable, "-m", "tests.broker.node.child", *self._arguments,
            stdin=asyncio.subprocess.PIPE, stdout=asyncio.subprocess.PIPE,
        )  # fmt: skip
        self._reading = asyncio.ensure_future(self._read())
        await until(lambda: self.port, f"{self.device} to listen")
        for other in to:
            self.tell(f"dial {other.device} {other.port}")

    def tell(self, line):
        self._process.stdin.write(line.encode() + b"\n")

    def publish(self):
        self.tell(f"publish {self.tried + 1}")

    async def kill(self, *, in_turn=False):
        """Kill it, and return once it has ended. `in_turn`: after it has sent frames, before it ends that turn."""
        if in_turn:
            self.tell("die")
        else:
            self._process.send_signal(signal.SIGKILL)
        await self._process.wait()
        await self._reading
        self.doubtful.update(range(self.kept + 1, self.tried + 1))

    async def _read(self):
        while line := await self._process.stdout.readline():
            verb, number = line.split()
            if verb == b"port":
                self.port = int(number)
            elif verb == b"try":
                self.tried = int(number)
            else:
                self.kept = int(number)


@contextlib.asynccontextmanager
async def ended(*children):
    try:
        yield
    finally:
        for child in children:
            with contextlib.suppress(ProcessLookupError, AttributeError):
                await child.kill()

"""The process that compiles and runs jq expressions. `jq_process.py` starts this file as a script.

jq cannot be interrupted, and aborts when its memory runs out. So the kernel ends this process at either limit.
It imports nothing of flockmq, which keeps its start short and its memory small, and ends when its socket closes.
"""

import marshal
import resource
import signal
import socket
import struct
import sys
import time
from collections.abc import Iterable, Iterator
from contextlib import suppress
from functools import lru_cache
from typing import Any, Final

MEMORY_MIB_MAX: Final = 128
"""The address space of this process. Python and jq take about 20 MiB, and the largest message about 50."""
RESULT_BYTES_MAX: Final = 512 * 1024
"""The size of all results for one message: two kilobytes for each of the most objects in a scan."""
PROGRAMS_MAX: Final = 256
"""Compiled expressions that are kept, of about 50 KB each. A device has at most 16 sensors with a few each."""
FAILURE_CHARACTERS_MAX: Final = 1_000
"""The length of an error's text, which an expression can make as long as it likes."""
_LENGTH: Final = struct.Struct("!I")


def send(connection: socket.socket, message: Any) -> None:
    """Send one message of plain values."""
    data = marshal.dumps(message)
    connection.sendall(_LENGTH.pack(len(data)) + data)


def receive(connection: socket.socket) -> Any:
    """Return the next message. Raises EOFError if the other process has ended."""
    (length,) = _LENGTH.unpack(_read(connection, _LENGTH.size))
    return marshal.loads(_read(connection, length))  # noqa: S302 - both ends are this program


def _read(connection: socket.socket, length: int) -> bytes:
    data = bytearray()
    while len(data) < length:
        if not (part := connection.recv(length - len(data))):
            raise EOFError
        data += part
    return bytes(data)


@lru_cache(maxsize=PROGRAMS_MAX)
def _compiled(text: str, cpu_s: float) -> Any:
    import jq  # noqa: PLC0415 - the device imports this module, too, and needs no jq

    signal.setitimer(signal.ITIMER_PROF, cpu_s)
    return jq.compile(text)


def _limited(results: Iterable[Any], results_max: int) -> Iterator[Any]:
    """Yield results. Raises ValueError in place of the first that exceeds a limit."""
    size = 0
    for number, result in enumerate(results):
        size += len(marshal.dumps(result))
        if size > RESULT_BYTES_MAX:
            raise ValueError(f"its results exceed {RESULT_BYTES_MAX // 1024} KiB; select less")
        if number == results_max:
            raise ValueError(f"it gives over {results_max} results; select fewer")
        yield result


def _answer(
    text: str, compile_s: float, content: str | None, run_s: float, results_max: int
) -> tuple[list[Any], str, float]:
    """Return the results up to the first failure, that failure, and the CPU time of the run."""
    try:
        program = _compiled(text, compile_s)
    except ValueError as error:
        return [], str(error), 0.0
    results: list[Any] = []
    failure, start_s = "", time.process_time()
    signal.setitimer(signal.ITIMER_PROF, run_s)
    try:
        if content is not None:
            # `extend` keeps the results that precede a failure.
            results.extend(_limited(program.input_text(content), results_max))
    except (ValueError, RecursionError) as error:
        failure = str(error)[:FAILURE_CHARACTERS_MAX] or "an error without a message"
    return results, failure, time.process_time() - start_s


def _serve(descriptor: int, jq_folder: str) -> None:
    sys.path.append(jq_folder)
    signal.signal(signal.SIGPROF, signal.SIG_DFL)
    signal.pthread_sigmask(signal.SIG_SETMASK, ())
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    with suppress(ValueError, OSError):  # a lower limit is in force, or the system has none
        resource.setrlimit(resource.RLIMIT_AS, (MEMORY_MIB_MAX << 20,) * 2)
    with socket.socket(fileno=descriptor) as connection, suppress(EOFError, OSError):
        while True:
            answer = _answer(*receive(connection))
            signal.setitimer(signal.ITIMER_PROF, 0)
            send(connection, answer)


if __name__ == "__main__":
    _serve(int(sys.argv[1]), sys.argv[2])

"""The entry point of the program `flockmq`, and its error reporting.

An error that the user can correct is printed as one line on standard error, with exit status 2. Anything else is a
defect and shows its traceback.

A device does not need typer, which costs 2 MB and a tenth of the CPU time of start-up (measured). So the usual forms of
`flockmq run` are recognised here, and typer handles all other command lines.
"""

from __future__ import annotations

import io
import os
import sys

from flockmq_agent.contract.errors import AgentError
from flockmq_agent.contract.text.printable import for_terminal
from flockmq_agent.contract.text.typed_values import expanded
from flockmq_agent.engine.worker.fork_server.bootstrap import start_early_fork_server
from flockmq_broker.api.errors import FlockmqError


def main() -> None:
    """Run the program."""
    # OpenBLAS threads spin for 0.13 s each when they start (measured), and the matrices here are small.
    os.environ.setdefault("OPENBLAS_NUM_THREADS", "1")
    _repair_streams()
    try:
        match sys.argv[1:]:
            case ["run"]:
                _run("device.toml")
            case ["run", "--config", path]:
                _run(path)
            case ["help", *words]:
                _run_command([*words, "--help"])
            case arguments:
                _run_command(arguments)
    except (AgentError, FlockmqError) as error:
        sys.stderr.write(for_terminal(f"flockmq: {error}\n"))
        sys.exit(2)
    except KeyboardInterrupt:
        sys.exit(130)
    except OSError as error:
        _report_full_disk(error)
        sys.exit(2)


def _run_command(arguments: list[str]) -> None:
    """Run any command through typer."""
    from flockmq.cli.connection.defaults import use_defaults  # noqa: PLC0415 - a device needs none
    from flockmq.cli.program import program  # noqa: PLC0415 - `flockmq run` starts without typer

    if (
        arguments[-1:] == ["-h"] and "--" not in arguments
    ):  # as --host, `-h` would be followed by a value
        arguments = [*arguments[:-1], "--help"]
    use_defaults()
    program(*arguments[:2])(arguments, prog_name="flockmq")


def _run(config: str) -> None:
    """Run a device until it is stopped."""
    path = expanded(config)
    start_early_fork_server(path)
    from flockmq.cli.commands.run.serve import run_device  # noqa: PLC0415 - the fork server must not inherit these modules

    run_device(path)
    sys.exit(0)


def _report_full_disk(error: OSError) -> None:
    """Report the file that could not be written because of a disk fault; re-raise any other error.

    An error without a file name concerns standard output.
    """
    from flockmq_broker.api.runtime import is_disk_fault  # noqa: PLC0415 - the module is slow to import

    if not is_disk_fault(error):
        raise error
    if error.filename is None:  # Python would flush the remaining output again at exit
        os.dup2(os.open(os.devnull, os.O_WRONLY), 1)
    name = error.filename or "the output"
    sys.stderr.write(f"flockmq: {name} cannot be written: {error.strerror}\n")


def _repair_streams() -> None:
    """Make the standard streams usable, however the program was started. Raises `OSError` without /dev/null.

    A closed stream is reopened on /dev/null. Otherwise the next file or socket would get its descriptor: error messages
    would be written into that file, and libuv aborts the process when it closes such a socket. So call this before any
    other file is opened. Characters that the encoding of standard output or error lacks are written as escapes.
    """
    for name, mode in (("stdin", "r"), ("stdout", "w"), ("stderr", "w")):
        stream = getattr(sys, name)
        if stream is None:
            number = os.open(os.devnull, os.O_RDWR)
            os.set_inheritable(number, True)  # noqa: FBT003 - child processes get it, like any standard stream
            setattr(sys, name, os.fdopen(number, mode))
        elif mode == "w" and isinstance(stream, io.TextIOWrapper):
            stream.reconfigure(errors="backslashreplace")

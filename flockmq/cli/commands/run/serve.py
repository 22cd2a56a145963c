"""`flockmq run` and `flockmq broker`: run a device or a broker until a signal stops it.

SIGINT and SIGTERM stop a device cleanly. A second signal has no effect, since stopping takes a bounded time. While
stored state is loaded, which takes seconds for some 100,000 messages, a signal ends the process at once, as a kill
would. systemd is notified of each step (`systemd.py`).

SIGHUP makes a device read its users and its certificate again, as Mosquitto does. It stops the device only if it means
that the device's terminal was closed.

The log goes to standard error: flockmq's own records from INFO, those of libraries from WARNING, at a limited rate
(`log_rate.py`), and through a thread (`log_writer.py`).
"""

from __future__ import annotations

import asyncio
import faulthandler
import logging
import os
import signal
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext, suppress
from typing import TYPE_CHECKING, Final, Protocol

from flockmq.cli.commands.run.log_rate import LogRateLimit
from flockmq.cli.commands.run.log_writer import BackgroundLogHandler
from flockmq.cli.output.text import print_line
from flockmq.cli.service.systemd import SystemdNotifier, is_journal, refer_to_service
from flockmq_agent.contract.local_topics import NODE_TOPIC
from flockmq_agent.contract.operating_system import require_linux
from flockmq_agent.core.config.paths import temporary_folder
from flockmq_agent.core.reports.builder import node_report
from flockmq_broker.api.errors import Refused
from flockmq_broker.api.runtime import (
    cancel_and_wait,
    loop_factory,
    start_task,
    tune_gc,
    use_one_heap,
)

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine, Sequence
    from pathlib import Path

    from flockmq_broker.api.node import BrokerNode, Neighbour

NO_IDENTITY: Final = (
    "%s has no identity ([tls]), so messages are not authenticated: anyone who reaches its ports, and any relay, can "
    "forge them; use it only on one machine or a closed network"
)
PASSWORDS_IN_CLEAR: Final = (
    "%s accepts passwords on %s, and they travel unencrypted: anyone on that network can read them; let remote clients "
    "connect with [tls]"
)
STOP_SIGNALS: Final = (signal.SIGINT, signal.SIGTERM)
CLOSE_S: Final = 2.0
"""Grace period for remaining tasks and threads after the server has stopped."""
THREADS_MAX: Final = 32
"""Threads for blocking calls. asyncio's default is six on two cores. Parts that wait for a stalled disk could take them
all, and leave none for a sensor's driver."""
REPORT_S: Final = 1.0
"""How often a broker without an agent publishes its report."""


class Server(Protocol):
    """A device or a broker."""

    async def start(self) -> None:
        """Start serving."""

    async def stop(self) -> None:
        """Stop serving."""

    def reload(self) -> None:
        """Read the users file and the certificate again."""


def exit_on_signals() -> None:
    """Make the stop signals end the process immediately, until `serve` installs its own handlers.

    This is their default action, except for PID 1 in a container. SIGABRT, which systemd sends to a hung process, ends
    the process at any time and prints a traceback.
    """
    faulthandler.enable(2)  # the file descriptor, since `sys.stderr` may be replaced
    for number in STOP_SIGNALS:
        signal.signal(number, lambda *_: sys.exit(0))
    signal.signal(signal.SIGHUP, signal.SIG_IGN)  # the start reads the users and certificate


def set_up_logging() -> None:
    """Log to standard error, with timestamps unless the systemd journal adds its own."""
    when = "" if is_journal() else "%(asctime)s "
    handler = BackgroundLogHandler(sys.stderr)
    handler.addFilter(LogRateLimit(time.monotonic))
    logging.basicConfig(
        level=logging.WARNING, format=f"{when}%(levelname)s %(message)s", handlers=[handler]
    )
    logging.getLogger("flockmq").setLevel(logging.INFO)


async def serve(
    make: Callable[[], Server], after_start: Callable[[Server], Coroutine[None, None, None]]
) -> None:
    """Run a server until a signal stops it.

    Args:
        make: Creates the server.
        after_start: Runs concurrently with the server once it has started.
    """
    terminals = [descriptor for descriptor in (0, 1, 2) if os.isatty(descriptor)]
    server = make()
    stopped = asyncio.Event()

    def on_hangup() -> None:
        if not all(map(os.isatty, terminals)):  # `isatty` is false once a terminal is closed
            stopped.set()
        elif not stopped.is_set():
            server.reload()

    loop = asyncio.get_running_loop()
    loop.set_default_executor(ThreadPoolExecutor(THREADS_MAX, "asyncio"))
    for number in STOP_SIGNALS:
        loop.add_signal_handler(number, stopped.set)
    loop.add_signal_handler(signal.SIGHUP, on_hangup)
    await server.start()
    tune_gc()
    supervisor = SystemdNotifier()
    supervisor.notify("READY=1")
    tasks = [
        start_task(after_start(server), "the start message or report"),
        start_task(supervisor.send_keepalives(), "systemd's keep-alive"),
    ]
    try:
        await stopped.wait()
    finally:
        supervisor.notify("STOPPING=1")
        await cancel_and_wait(*tasks)
        await server.stop()
        loop.call_later(CLOSE_S, _force_exit)


def _force_exit() -> None:
    """Force the process to exit when a sensor's task or thread does not end. All state is stored by then."""
    logging.getLogger("flockmq").warning(
        "the process is exiting, although a task or thread is still running"
    )
    logging.shutdown()
    os._exit(0)


def run_device(config_path: Path) -> None:
    """Run the device that a device.toml describes.

    Raises:
        AgentError: The configuration, the sensor or the model cannot be used.
        FlockmqError: The port or the state directory is in use.
    """
    exit_on_signals()
    use_one_heap()
    from flockmq.device import Device
    from flockmq_agent.core.config.addresses import is_loopback
    from flockmq_agent.core.config.device_config import load

    set_up_logging()
    refer_to_service(config_path)
    config = load(config_path)
    if config.model is not None:
        require_linux("a device with a model")

    async def log_start(server: Server) -> None:
        assert isinstance(server, Device)
        where = f"{config.broker.host}:{server.node.port}"
        if config.tls is not None:
            where += f", and by TLS on {config.tls.host}:{server.node.link_port}"
        logger = logging.getLogger("flockmq")
        logger.info("%s serves MQTT on %s", config.device, where)
        if config.tls is None:
            logger.warning(NO_IDENTITY, config.device)
        if config.users is not None and not is_loopback(config.broker.host):
            logger.warning(PASSWORDS_IN_CLEAR, config.device, config.broker.host)

    with asyncio.Runner(loop_factory=loop_factory()) as runner:
        runner.run(serve(lambda: Device(config), log_start))


def run_broker(
    name: str, host: str, port: int, state: Path | None, neighbours: Sequence[Neighbour]
) -> None:
    """Run a broker and its mesh links, without an agent.

    Without a state directory, nothing survives a restart.

    Raises:
        FlockmqError: The port or the state directory is in use.
    """
    exit_on_signals()
    from flockmq_broker.api.node import BrokerNode, Store

    set_up_logging()
    started = time.monotonic()

    async def publish_reports(server: Server) -> None:
        assert isinstance(server, BrokerNode)
        # The parent process may have stopped reading the output, or may log to a full disk.
        with suppress(OSError):
            print_line(f"{name} serves MQTT on {host}:{server.port}; press Ctrl-C to stop")
        logging.getLogger("flockmq").warning(NO_IDENTITY, name)
        await report_regularly(server, started)

    directory = temporary_folder() if state is None else nullcontext(state)
    with directory as chosen, asyncio.Runner(loop_factory=loop_factory()) as runner:
        store = Store(chosen)
        runner.run(
            serve(
                lambda: BrokerNode(name, store, host=host, port=port, neighbours=neighbours),
                publish_reports,
            )
        )


async def report_regularly(node: BrokerNode, started_s: float) -> None:
    """Publish the report of a broker without an agent, until cancelled."""
    import orjson

    while True:
        report = node_report(node.statistics(), time.monotonic() - started_s)
        with suppress(
            Refused
        ):  # clients have used up this turn's capacity; the next report follows soon
            node.publish_nowait(NODE_TOPIC, orjson.dumps(report), retained=True)
        await asyncio.sleep(REPORT_S)

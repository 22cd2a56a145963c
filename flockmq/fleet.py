"""Blocking API for scripts and notebooks (`flockmq.connect`), which needs neither asyncio nor a configuration."""

from __future__ import annotations

import secrets
from threading import Thread
from typing import TYPE_CHECKING, Any, Generic, Protocol, Self, TypeVar
from weakref import finalize

from flockmq.loop_thread import LoopThread
from flockmq.member import join
from flockmq_agent.contract.errors import ConfigError
from flockmq_agent.contract.limits import AGENT_TIMEOUT_S, OBSTACLE_TTL_S
from flockmq_agent.core.program_api.arguments import check_text
from flockmq_agent.core.program_api.work_stream import WorkStream
from flockmq_agent.world.kinds.obstacles import report_payload
from flockmq_agent.world.kinds.registry import message_for
from flockmq_agent.world.kinds.tables import record_payload
from flockmq_agent.world.values.newest_readings import NewestReadings
from flockmq_broker.api.runtime import time_limit, timeout_ms

if TYPE_CHECKING:
    from collections.abc import Awaitable
    from pathlib import Path

    from numpy.typing import ArrayLike

    from flockmq.member import FleetClient
    from flockmq_agent.core.optional_names.fleet_models import Answered
    from flockmq_agent.core.program_api.messages import Message, QoS
    from flockmq_agent.world.changes import Change, ChangeKind
    from flockmq_agent.world.snapshot import Snapshot
    from flockmq_broker.api.runtime import Payload

__all__ = ["BlockingStream", "Fleet", "connect"]

T_co = TypeVar("T_co", covariant=True)


class _Stream(Protocol[T_co]):
    def __anext__(self) -> Awaitable[T_co]: ...
    def close(self) -> None: ...


def connect(
    address: str = "127.0.0.1",
    *,
    identity: str | Path | None = None,
    name: str = "",
    plain_listen: bool = False,
    timeout: float = 10.0,
) -> Fleet:
    """Link this program to a device, and return that device's view of the fleet.

    The link runs in its own thread. It therefore works where an event loop is already running, as in Jupyter, and stays
    up while the program is busy.

    Args:
        address: The device's host or `host:port`.
        identity: Folder with this program's own certificate, from `flockmq fleet enroll` or `flockmq fleet issue`.
            Its role must be `device`. Required in fleets with identities.
        name: The program's id in the mesh. The default is the certificate's name, or else an id that no running
            program has. The next program on this machine may get it again.
        plain_listen: Allow an unencrypted link to another machine. For closed networks only.
        timeout: Seconds to wait for the device.

    Raises:
        NoDevice: No device answers at the address, or the device refuses the link.
        ConfigError: An argument is invalid.
    """
    check_text(address, 'the address, such as "127.0.0.1:1883",')
    timeout_s = timeout_ms(timeout) / 1000
    thread = LoopThread("flockmq")
    try:
        member = thread.run(
            join(address, name=name, identity=identity, plain=plain_listen, timeout_s=timeout_s)
        )
    except BaseException:
        thread.close()
        raise
    return Fleet(thread, member)


class Fleet:
    """A blocking connection to the fleet, for scripts and notebooks. `connect` returns it.

    Use it as `with`, or call `close`. It is also closed when the program exits. Its methods may be called from any
    thread, and block until they are done. In a forked child they raise `ConfigError`, so each process calls `connect`
    itself.

    Args:
        thread: The thread that runs the node.
        member: The program's node and its view of the fleet.
    """

    device: str
    """This program's own id in the mesh."""

    def __init__(self, thread: LoopThread, member: FleetClient) -> None:
        self.device = member.node.device
        self._thread = thread
        self._member = member
        self._close = finalize(self, _close, thread, member)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        self._member.has_failed = kind is not None
        self.close()

    def close(self) -> None:
        """Close the link once the device has received everything that was published. Idempotent.

        If the device has not confirmed receipt after 5 seconds, a warning is logged and the link is closed anyway.
        """
        self._close()

    @property
    def readings(self) -> NewestReadings:
        """The newest reading of each sensor with all its fields, by (device, name)."""
        return NewestReadings(self._thread.run(self._member.snapshot("reading")))

    def snapshot(self) -> Snapshot:
        """Return a snapshot of the fleet's current state."""
        return self._thread.run(self._member.snapshot())

    def publish(self, topic: str, payload: Payload, *, qos: QoS = 0, retain: bool = False) -> None:
        """Publish a message; see `Node.publish`."""
        self._thread.run(self._member.publish(topic, payload, qos, retain=retain))

    def report_obstacle(
        self,
        obstacle: str,
        kind: str,
        x_m: float | None = None,
        y_m: float | None = None,
        *,
        ttl_s: float = OBSTACLE_TTL_S,
        frame: str = "",
        shared: bool = False,
        **fields: object,
    ) -> None:
        """Report an obstacle, or move and renew it; see `Device.report_obstacle`.

        Like all operations, this is done by the device that the program is linked to, and returns once it is stored.

        Raises:
            ValueError: An argument is invalid, or a limit is reached. Nothing has changed.
            CallError: The device does not answer, or cannot store the operation. It may have been applied.
        """
        report = report_payload(
            kind, x_m, y_m, ttl_s=ttl_s, frame=frame, shared=shared, fields=fields
        )
        self._operate("obstacle", obstacle, "report", report)

    def remove_obstacle(self, obstacle: str) -> None:
        """Remove an obstacle; see `Device.remove_obstacle`."""
        self._operate("obstacle", obstacle, "remove")

    def dismiss(self, target: str) -> None:
        """Dismiss a target; see `Device.dismiss`."""
        self._operate("obstacle", target, "dismiss")

    def add_to_count(self, name: str, amount: int = 1) -> None:
        """Add to a counter; see `Device.add_to_count`."""
        # A device that restarts may get a call twice.
        self._operate("count", name, "add", {"amount": amount, "id": secrets.token_hex(12)})

    def set_count(self, name: str, total: int) -> None:
        """Give a counter this total; see `Device.set_count`."""
        self._operate("count", name, "set", total)

    def add_to_set(self, name: str, element: str) -> None:
        """Add an element to a set; see `Device.add_to_set`."""
        self._operate("set", name, "add", element)

    def remove_from_set(self, name: str, element: str) -> None:
        """Remove an element from a set; see `Device.remove_from_set`."""
        self._operate("set", name, "remove", element)

    def put_record(
        self, table: str, key: str, record: object = None, *, ttl_s: float | None = None
    ) -> None:
        """Put a record into a table; see `Device.put_record`."""
        self._operate("table", f"{table}/{key}", "put", record_payload(record, ttl_s))

    def remove_record(self, table: str, key: str) -> None:
        """Remove a record from a table."""
        self._operate("table", f"{table}/{key}", "remove")

    def clear_table(self, table: str) -> None:
        """Remove all records of a table that the device has seen."""
        self._operate("table", table, "clear")

    def records(self, table: str) -> dict[str, Any]:
        """Return the records of a table by key."""
        return self._thread.run(self._member.records(table))

    def heartbeat(self, agent: str, *, timeout_s: float = AGENT_TIMEOUT_S) -> None:
        """Report that an agent is alive; see `Device.heartbeat`."""
        self._thread.run(self._member.heartbeat(agent, timeout_s))

    def goodbye(self, agent: str) -> None:
        """Report that an agent is exiting on purpose."""
        self._operate("agent", agent, "goodbye")

    def _operate(self, kind: str, name: str, verb: str, value: object = None) -> None:
        self._thread.run(self._member.operate(message_for(kind, name, verb, value)))

    def messages(
        self, topic_filter: str, *, timeout: float | None = None
    ) -> BlockingStream[Message]:
        """Return the messages that match an MQTT topic filter; see `Node.messages`.

        Args:
            topic_filter: The filter.
            timeout: End the stream after this many seconds without a message; None waits for ever.
        """
        stream = self._thread.run(self._member.messages(topic_filter))
        return BlockingStream(self, self._thread, stream, timeout)

    def changes(self, *kinds: ChangeKind, timeout: float | None = None) -> BlockingStream[Change]:
        """Return the current state of the fleet, then each change to it; see `Device.changes`.

        Args:
            kinds: The kinds of change to return. The default is all kinds.
            timeout: End the stream after this many seconds without a change; None waits for ever.
        """
        stream = self._thread.run(self._member.changes(kinds))
        return BlockingStream(self, self._thread, stream, timeout)

    def call(
        self, device: str, service: str, payload: Payload | None = None, *, timeout: float = 10.0
    ) -> Any:
        """Call a service of a device, and return its result; see `Calls.call`."""
        return self._thread.run(self._member.calls.call(device, service, payload, timeout=timeout))

    def infer(self, model: str, values: ArrayLike, *, timeout: float = 10.0) -> Answered:
        """Run a shared model on whichever device is expected to answer soonest; see `Device.infer`."""
        return self._thread.run(self._member.infer(model, values, timeout_ms(timeout)))


class BlockingStream(Generic[T_co]):
    """A blocking iterator of messages or changes, returned by `Fleet.messages` and `Fleet.changes`.

    Read it with `for`. The stream ends at its timeout, when it is closed, when its `with` block ends, when the fleet is
    closed, or when the program drops its last reference. Reading can resume after Ctrl-C.

    Args:
        fleet: Keeps the link alive while the stream is read.
        thread: The thread that runs the node.
        stream: The async stream to read in that thread.
        timeout: End the stream after this many seconds without an item; None waits for ever.
    """

    def __init__(
        self, fleet: Fleet, thread: LoopThread, stream: _Stream[T_co], timeout: float | None
    ) -> None:
        self._fleet, self._thread, self._stream = fleet, thread, stream
        self._timeout_s = None if timeout is None else timeout_ms(timeout) / 1000

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        stream: object = self._stream
        if kind is not None and isinstance(stream, WorkStream):
            self._thread.call_soon(stream.abandon)
        self.close()

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> T_co:
        try:
            item = self._thread.run(self._next())
        except ConfigError:
            if self._thread.is_inherited:
                raise
            item = None  # the fleet is closed
        if item is None:
            self.close()
            raise StopIteration
        return item

    def close(self) -> None:
        """End the stream."""
        self._thread.call_soon(self._stream.close)

    async def _next(self) -> T_co | None:
        try:
            async with time_limit(self._timeout_s):
                return await anext(self._stream, None)
        except TimeoutError:
            return None


def _close(thread: LoopThread, member: FleetClient) -> None:
    if thread.is_inherited:
        return
    if (
        thread.is_current
        # The fleet was garbage-collected in the loop's own thread, which cannot join itself.
    ):
        Thread(target=_close, args=(thread, member), name="flockmq").start()
        return
    try:
        thread.run(member.stop())
    finally:
        thread.close()

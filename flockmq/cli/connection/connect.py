"""Connects a command to the MQTT broker of a device.

Over TLS, the device must have a valid certificate of the fleet, and be the one that `--expect` names, if given. This is
checked before any MQTT packet is sent. Without TLS, nothing proves which device answers.
"""

from __future__ import annotations

import asyncio
import os
import socket
from contextlib import ExitStack, asynccontextmanager, suppress
from typing import TYPE_CHECKING, Final, NamedTuple, Protocol, TypeVar

import msgspec

from flockmq.cli.arguments import TLS_PORT, address_of, is_default
from flockmq.cli.connection.device_client import HUNG_UP, ConnectionEndedError, DeviceClient
from flockmq.cli.connection.session import CLEAN_SESSION, NEVER_S, CommandSession
from flockmq.cli.connection.start_wait import StartWait
from flockmq.cli.output.progress import progress, waiting
from flockmq.cli.output.text import printable
from flockmq_agent.contract.errors import ConfigError, NoDevice, NotAcceptedError
from flockmq_agent.core.config.addresses import is_loopback
from flockmq_broker.api.mqtt import FAILURE, reason_text
from flockmq_broker.api.node import COMMANDS_PREFIX
from flockmq_broker.api.runtime import error_text, time_limit
from flockmq_broker.api.security import explain

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable, Sequence
    from contextlib import AbstractAsyncContextManager, AbstractContextManager
    from pathlib import Path

    from flockmq.cli.connection.fleet_tls import BackboneTls, FleetTls
    from flockmq.cli.connection.listening_client import ListeningClient
    from flockmq.cli.connection.password import Login
    from flockmq_broker.api.security import Trust


class _Client(Protocol):
    closing_reason: str


T = TypeVar("T")
ClientT = TypeVar("ClientT", bound=_Client)

TIMEOUT_S: Final = 10.0
"""Connection timeout. A device on the same network answers immediately, unless it is very busy."""
NO_DELAY: Final = (socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
"""Disables Nagle's algorithm, which cuts the time to publish many messages in a row by a quarter (measured)."""
LOGIN_TIMEOUT_S: Final = 30.0
"""Connection timeout with a password, which is slow to verify (the broker's limit `authentication_s`)."""
_VERSION_TOPIC: Final = "$SYS/broker/version"
"""The topic on which flockmq, Mosquitto and other brokers identify themselves immediately."""
WAIT_S: Final = 10.0
"""Timeout for a device's answer. Unless very busy, it answers immediately and publishes its report every second."""
UNIDENTIFIED_WAIT_S: Final = 3.0
"""Timeout for the report if the broker has not identified itself."""
LIMITED_HINT: Final = "; if an ACL or a plugin hides the device's topics, connect as an operator"
"""Advice for a broker that sends nothing, since a client cannot tell an idle broker from missing rights."""
_DEFAULT_PORT: Final = 1883
_UNSUPPORTED_VERSION: Final = 132
_WRONG_PASSWORD: Final = 134
_NOT_AUTHORIZED: Final = 135
_ADVICE: Final = {
    133: "it does not accept this client id; use another --id",
    _WRONG_PASSWORD: "wrong user name or password",
    _NOT_AUTHORIZED: "it requires a user name, or does not accept this client; use --user or --identity",
    136: "it cannot accept clients at the moment; try again",
}
"""Advice by MQTT 5 reason code. `device_client.py` and paho map the return codes of MQTT 3.1.1 to these codes."""


class Target(NamedTuple):
    """A device to connect to, and the credentials for it."""

    host: str
    port: int
    tls: FleetTls | BackboneTls | None = None
    """TLS settings; None for plain MQTT."""
    login: Login | None = None
    """User name and password; None to connect anonymously."""
    identity: Path | None = None
    """The identity folder that `tls` uses. Operators also sign models with it."""
    start_wait: StartWait | None = None
    """The wait for a device that is starting; None to fail at the first refused connection."""

    def __str__(self) -> str:
        """Return the address, for messages."""
        return f"{self.host}:{self.port}"

    @property
    def timeout_s(self) -> float:
        """The connection timeout."""
        return TIMEOUT_S if self.login is None else LOGIN_TIMEOUT_S

    def connect(self) -> AbstractAsyncContextManager[DeviceClient]:
        """Connect; see `connect`."""
        return connect(self)

    def at_backbone(self) -> Target:
        """Return this target with the certificate check for a backbone instead of a device."""
        if self.identity is None:
            return self
        from flockmq.cli.connection.fleet_tls import BackboneTls

        return self._replace(tls=BackboneTls(_trust_of(self.identity), self.host))

    def progress(
        self, describe: Callable[[], tuple[str, float | None]]
    ) -> AbstractContextManager[None]:
        """Show a progress bar on the terminal."""
        return progress(describe)


def target_of(
    host: str,
    port: int | None,
    identity: Path | None,
    user: str | None,
    password_file: Path | None,
    device: str | None = None,
) -> Target:
    """Build the target from a command's options, and prompt for the password if needed.

    Raises:
        FlockmqError: The identity folder or the password file cannot be used.
        ConfigError: Options are invalid, or contradict each other.
    """
    address = address_of(host, port, identity)
    tls = None
    if identity is not None:
        from flockmq.cli.connection.fleet_tls import FleetTls

        tls = FleetTls(_trust_of(identity), device)
    elif device is not None:
        raise ConfigError("--expect is checked by TLS; add --identity with your identity folder")
    is_other_user = "FLOCKMQ_USER" in os.environ and not is_default("user", user)
    if is_other_user and is_default("password_file", password_file):
        password_file = None  # the default file has the default user's password
    login = None
    if user is not None or password_file is not None:
        from flockmq.cli.connection.password import read_login

        login = read_login(user, password_file)
    return Target(*address, tls, login, identity, StartWait())


def _trust_of(identity: Path) -> Trust:
    from flockmq_broker.api.security import Trust, system_moment

    return Trust(identity, system_moment)


@asynccontextmanager
async def connect(
    target: Target, *, mqtt5_for: str = "", client_id: str | None = None
) -> AsyncIterator[DeviceClient]:
    """Connect a client for requests and publishing.

    Args:
        target: The device.
        mqtt5_for: The feature that requires MQTT 5, named in the error message; empty if MQTT 3.1.1 suffices.
        client_id: The client id; None for a random id.

    Raises:
        NoDevice: Nothing answers, the wrong device answers, it refuses the client, or the connection breaks later.
        NotAcceptedError: `mqtt5_for` is given, and the device does not support MQTT 5.
    """

    def client(port: int, mqtt5: bool, password: str | None) -> DeviceClient:  # noqa: FBT001 - the callback is called by position
        return DeviceClient(
            target.host,
            port,
            identifier=client_id or _random_id(),
            mqtt5=mqtt5,
            timeout=target.timeout_s,
            tls=target.tls,
            username=None if target.login is None else target.login.name,
            password=password,
        )

    async with _connected(target, client, mqtt5=True, mqtt5_for=mqtt5_for) as connected:
        yield connected


@asynccontextmanager
async def listen(
    target: Target,
    *,
    mqtt5: bool = True,
    mqtt5_for: str = "",
    session: CommandSession = CLEAN_SESSION,
    quiet: bool = False,
) -> AsyncIterator[ListeningClient]:
    """Connect a client for receiving many messages, or for a persistent session; see `connect`.

    Args:
        target: The device.
        mqtt5: Use MQTT 5 if the device supports it.
        mqtt5_for: As in `connect`.
        session: The client's session on the device.
        quiet: Do not show a progress indicator while connecting.
    """
    from flockmq.cli.connection.listening_client import listening

    if session.expiry_s not in {None, NEVER_S}:
        mqtt5_for = "--session-expiry-interval"

    def client(
        port: int,
        mqtt5: bool,  # noqa: FBT001 - the callback is called by position
        password: str | None,
    ) -> AbstractAsyncContextManager[ListeningClient]:
        return listening(
            mqtt5=mqtt5,
            hostname=target.host,
            port=port,
            identifier=session.client_id or _random_id(),
            expiry_s=session.expiry_s,
            timeout=target.timeout_s,
            tls_context=None if target.tls is None else target.tls.context,
            username=None if target.login is None else target.login.name,
            password=password,
            socket_options=[NO_DELAY],
        )

    async with _connected(
        target, client, mqtt5=mqtt5, mqtt5_for=mqtt5_for, quiet=quiet
    ) as connected:
        yield connected


def _random_id() -> str:
    return f"{COMMANDS_PREFIX}{os.urandom(8).hex()}"


@asynccontextmanager
async def _connected(
    target: Target,
    create: Callable[[int, bool, str | None], AbstractAsyncContextManager[ClientT]],
    *,
    mqtt5: bool,
    mqtt5_for: str,
    quiet: bool = False,
) -> AsyncIterator[ClientT]:
    """Connect, falling back to MQTT 3.1.1 and to the next candidate password if the device refuses.

    If amqtt has taken the default port, the client moves to flockmq's own, which has reason codes and past messages.

    Args:
        target: The device.
        create: Creates the client, given the port, whether to use MQTT 5, and a password.
        mqtt5: As in `listen`.
        mqtt5_for: As in `connect`.
        quiet: As in `listen`.
    """
    login = target.login
    mqtt5 = mqtt5 or bool(mqtt5_for)
    passwords = [None] if login is None else [password.decode() for password in login.passwords]
    if start_wait := target.start_wait:
        start_wait.begin()
    with ExitStack() as progress_line:
        if not quiet:
            progress_line.enter_context(waiting(lambda: f"connecting to {target}"))
        while True:
            connected = False
            try:
                async with create(target.port, mqtt5, passwords[0]) as client:
                    progress_line.close()
                    connected = True
                    yield client
                    return
            except ConnectionEndedError as error:
                if connected:
                    raise _closed(target, error, client.closing_reason, mqtt5=mqtt5) from None
                if mqtt5 and error.code == _UNSUPPORTED_VERSION:
                    if own_port := await _moved_port(target):
                        target = target._replace(port=own_port)
                        continue
                    if mqtt5_for:
                        raise NotAcceptedError(
                            f"the broker on {target} does not support MQTT 5, which {mqtt5_for} requires"
                        ) from None
                    mqtt5 = False
                elif error.code == _WRONG_PASSWORD and len(passwords) > 1:
                    del passwords[0]
                elif not (error.is_port_closed and start_wait and await start_wait.pause()):
                    raise _no_device(target, error) from None


async def _moved_port(target: Target) -> int:
    """Return flockmq's own port if amqtt listens at the default port and redirects commands; otherwise 0."""
    if target.port != _DEFAULT_PORT or target.tls is not None:
        return 0
    from flockmq_broker.api.node import ask_ports

    notice = await ask_ports(target.host, target.port, TIMEOUT_S)
    return 0 if notice is None or notice.plain_port == target.port else notice.plain_port


async def first_payload(target: Target, topics: Sequence[str], wait_s: float) -> bytes | None:
    """Return the first payload that a device's broker sends on these topics; None after `wait_s`.

    Raises:
        NoDevice: The device cannot be reached, or the broker is not flockmq.
    """
    async with connect(target) as client:
        await client.subscribe(*topics, _VERSION_TOPIC)
        name = ""
        with suppress(TimeoutError), waiting(f"waiting for the report of {target}"):
            async with time_limit(min(wait_s, UNIDENTIFIED_WAIT_S)) as limit:
                async for message in client.messages:
                    if message.topic != _VERSION_TOPIC:
                        return message.payload
                    name = printable(message.payload[:100].decode(errors="replace"))
                    if not name.startswith("flockmq "):
                        break
                    limit.reschedule(asyncio.get_running_loop().time() + wait_s)
    if name.startswith("flockmq "):
        return None
    address_hint = "set the address of the device with --host and --port"
    if name:
        raise NoDevice(
            f"the broker on {target} is {name}, so it is not a flockmq broker; {address_hint}"
        )
    raise NoDevice(f"the broker on {target} sends no device report; {address_hint}{LIMITED_HINT}")


def decoded(payload: bytes, kind: type[T], problem: str) -> T:
    """Decode a device's JSON answer, or raise `NoDevice` with `problem`, whose `{}` is replaced by the reason."""
    try:
        return msgspec.json.decode(payload, type=kind)
    except (ValueError, RecursionError) as error:  # msgspec's errors are ValueErrors
        raise NoDevice(problem.replace("{}", str(error))) from None


def _closed(target: Target, error: ConnectionEndedError, reason: str, *, mqtt5: bool) -> NoDevice:
    if mqtt5 and error.code > FAILURE:  # paho uses FAILURE itself if the broker gives no reason
        why = printable(reason) or reason_text(error.code)
        return NoDevice(f"the broker on {target} closed the connection: {why}")
    return NoDevice(f"the broker on {target} closed the connection; is the device still running?")


def _no_device(target: Target, error: ConnectionEndedError) -> NoDevice:
    tls = target.tls
    if tls is not None and tls.refused:
        return NoDevice(
            f"the device on {target} is not accepted: {tls.refused}; check --host, --port and --expect"
        )
    if error.code == _NOT_AUTHORIZED and target.identity is not None:
        return NoDevice(
            f"the broker on {target} does not accept the certificate in {target.identity}; its log says why, and "
            f"`flockmq fleet renew --out {target.identity}` renews an expired one"
        )
    if error.code >= FAILURE:
        advice = _ADVICE.get(error.code) or reason_text(error.code)
        return NoDevice(f"the broker on {target} refuses the connection: {advice}")
    if "[SSL" in str(error):
        return NoDevice(
            f"no TLS connection to {target}: {explain(error)}; check --host, --port and --identity"
        )
    hint = ""
    if tls is None and str(error) == HUNG_UP:
        hint = " (if this is its TLS port, add --identity)"
    elif tls is not None and target.port != TLS_PORT:
        hint = f" (the identity in {target.identity} needs a port for TLS, usually {TLS_PORT})"
    elif tls is None and not is_loopback(target.host):
        hint = " (devices accept other machines only over TLS: add --identity)"
    return NoDevice(
        f"no MQTT broker answers on {target} ({error_text(error)}); "
        f"start a device, or set its address with --host and --port{hint}"
    )

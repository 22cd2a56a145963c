"""The exceptions of the broker package.

    FlockmqError
    ├── Refused             the node cannot accept a publish now; try again later
    │   └── TooLong         the message is too long for its topic; retrying does not help
    ├── PublishForbidden    no device would trust this publish
    │   └── InvalidOperation an agent's operation has changed nothing
    ├── OperationPending    a client's operation is accepted, but may not be acknowledged yet
    ├── RemoteError         a peer violated the protocol; its connection is closed
    │   └── MalformedPacket bytes that are not an MQTT packet, or a packet that is not allowed here
    ├── NotStarted          the node has no port yet
    ├── CannotListen        a listener cannot use its address
    │   └── PortInUse       another program uses the address
    ├── PluginError         an amqtt plugin named in device.toml cannot be used
    ├── TextFileError       a text file has an unknown encoding or is too long
    ├── SecretUnusable      the file of a key or password cannot be read or written
    │   └── SecretMissing   the file does not exist
    ├── UsersUnusable       the device's user file cannot be read or written
    ├── AuthorityUnusable   the fleet's certificate authority cannot do what was requested
    ├── IdentityUnusable    this device's certificate or key cannot be used
    ├── NotAdmitted         a peer or client may not connect with its certificate
    ├── EnrolmentFailed     a device was not enrolled
    ├── CallError           a call to another device returned no result
    │   ├── Unreachable     there is no route to the device
    │   ├── CallTimeout     no answer came in time; the service may have run
    │   └── CallFailed      the other device answered with an error
    ├── StateInUse          another process uses the state directory
    └── StoreFailed         the store cannot be opened or written; nothing was stored

Messages say what is wrong, where, and what to do. Any other exception that leaves the package is a defect.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from asyncio import Future


class FlockmqError(Exception):
    """Base class of all exceptions that flockmq raises on purpose."""


class Refused(FlockmqError):
    """The node cannot accept this publish now because of the limit that the message reports; try again later."""


class TooLong(Refused):
    """The message is longer than the mesh accepts on its topic. Trying again does not help."""


class PublishForbidden(FlockmqError):
    """No device of the fleet would accept this publish, so it is not sent."""


class InvalidOperation(PublishForbidden, ValueError):
    """An agent's operation has changed nothing, and repeating it does not help."""

    def __init__(self, reason: str, remedy: str) -> None:
        super().__init__(reason, remedy)
        self.reason, self.remedy = reason, remedy

    def __str__(self) -> str:
        return f"{self.reason}; {self.remedy}"


class OperationPending(FlockmqError):
    """A client's operation takes several turns. Its acknowledgement must wait for `done`."""

    def __init__(self, done: Future[None]) -> None:
        super().__init__("the operation has begun")
        self.done = done


class NotStarted(FlockmqError):
    """A node has no port before it has started."""


class RemoteError(FlockmqError):
    """A peer violated the protocol; close its connection and count it."""


class MalformedPacket(RemoteError):
    """Bytes that are not an MQTT packet, or a packet that the sender is not allowed to send.

    Args:
        reason: Describes the offending input.
        code: The reason code that an MQTT 5 client is disconnected with.
    """

    def __init__(self, reason: str, code: int = 0x81) -> None:
        super().__init__(reason)
        self.code = code


class CannotListen(FlockmqError):
    """The system does not let a listener use its address."""

    def __init__(self, listener: str, host: str, port: int, reason: str) -> None:
        super().__init__(f"the {listener} listener cannot use {host}:{port}: {reason}")
        self.listener = listener
        self.host = host
        self.port = port


class PortInUse(CannotListen):
    """Another program listens on the address."""

    def __init__(self, listener: str, host: str, port: int) -> None:
        super().__init__(
            listener,
            host,
            port,
            "another program listens there; "
            f"stop it (`ss -ltnp 'sport = :{port}'` shows which) or choose another port",
        )


class PluginError(FlockmqError):
    """An amqtt plugin named in device.toml cannot be used. The message names the plugin and the reason."""


class TextFileError(FlockmqError, ValueError):
    """A text file has an unknown encoding or is too long."""


class SecretUnusable(FlockmqError):
    """The file of a key or password cannot be read or written. The message never contains the secret."""


class SecretMissing(SecretUnusable):
    """The file of a key or a password does not exist."""


class UsersUnusable(FlockmqError):
    """The device's user file cannot be read or written. The message never contains a password hash."""


class AuthorityUnusable(FlockmqError):
    """The fleet's certificate authority cannot do what was requested."""


class IdentityUnusable(FlockmqError):
    """This device's certificate or key cannot be used. The message never contains the key."""


class NotAdmitted(FlockmqError):
    """A peer or client may not connect.

    Args:
        reason: The reason. Refused connections are counted per reason.
        who: Name and address, as far as they are known.
        advice: A human-readable remedy.
    """

    def __init__(self, reason: str, who: str, advice: str = "") -> None:
        super().__init__(f"{who}: {reason}{advice}")
        self.reason = reason


class EnrolmentFailed(FlockmqError):
    """A device was not enrolled."""


class CallError(FlockmqError):
    """A call to another device returned no result. Its `to` and `service` say which one."""

    def __init__(self, to: str, service: str, why: str) -> None:
        super().__init__(f"{service} of {to}: {why}")
        self.to = to
        self.service = service


class Unreachable(CallError):
    """There was no route to the device until the call's deadline, or its link broke."""

    def __init__(
        self,
        to: str,
        service: str,
        why: str = "there was no route to that device by the deadline; is it up, and linked?",
    ) -> None:
        super().__init__(to, service, why)


class CallTimeout(CallError, TimeoutError):
    """No answer came in time; the service may have run. It is a `TimeoutError` of Python, too."""


class CallFailed(CallError):
    """The other device answered with an error. Its `kind` is `no-service`, `busy` or `failed`."""

    def __init__(self, to: str, service: str, kind: str, text: str) -> None:
        super().__init__(to, service, f"{kind}: {text}")
        self.kind = kind


class StateInUse(FlockmqError):
    """Another process uses the state directory."""

    def __init__(self, directory: object) -> None:
        super().__init__(
            f"the state directory {directory} is in use by another flockmq process; "
            "stop that one, or give this device a directory of its own"
        )


class StoreFailed(FlockmqError):
    """The store could not be opened or written (disk full, read-only, gone); nothing was stored."""

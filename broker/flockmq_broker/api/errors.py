"""The exceptions that the broker raises."""

from typing import TYPE_CHECKING

from flockmq_broker.api import lazy_exports

if TYPE_CHECKING:
    from flockmq_broker.base.errors import (
        AuthorityUnusable,
        CallError,
        CallFailed,
        CallTimeout,
        CannotListen,
        EnrolmentFailed,
        FlockmqError,
        IdentityUnusable,
        InvalidOperation,
        MalformedPacket,
        NotAdmitted,
        NotStarted,
        PluginError,
        PortInUse,
        PublishForbidden,
        Refused,
        SecretUnusable,
        StateInUse,
        StoreFailed,
        TextFileError,
        TooLong,
        Unreachable,
        UsersUnusable,
    )
else:
    __getattr__ = lazy_exports(__file__)

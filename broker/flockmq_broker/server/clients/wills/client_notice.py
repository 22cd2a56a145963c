"""Notices between devices about their clients, as JSON on a topic that clients can neither read nor write."""

from typing import Annotated, Final

import msgspec

from flockmq_broker.server.clients.shared_subscriptions.notice import SharedSubscriptionNotice

_Milliseconds = Annotated[int, msgspec.Meta(ge=0, le=1 << 53)]


class LostConnection(msgspec.Struct, array_like=True):
    """The connection that has left a will. It is described by durations, since the devices' clocks may differ."""

    number: int
    """The will's id."""
    silent_ms: _Milliseconds
    """The time since its client was last seen, or less if that is not known exactly."""
    age_ms: _Milliseconds | None
    """The time since its client connected; None if that is not known."""


class ClientNotice(msgspec.Struct, omit_defaults=True):
    """A notice about the wills of lost clients, which are identified by their keys, or about shared subscriptions."""

    gone: list[str] = []
    """A query: the will keys of clients that the sender has lost, and that may be connected to another device."""
    wills: list[tuple[int, int]] = []
    """For each entry of `gone`: the hashes of the client id and of the will topic."""
    lost: list[LostConnection] = []
    """For each entry of `gone`: the lost connection."""
    query: int = 0
    """The id of the query in `gone`."""
    here: list[str] = []
    """An answer: the will keys of clients that are connected to the sender."""
    answered: list[tuple[int, int]] = []
    """For each entry of `here`: the ids of the will and of the query (`answers.py`)."""
    published: list[int] = []
    """The ids of wills that the sender has published because their clients' device is lost."""
    resumed: list[tuple[str, str]] = []
    """The devices and names of sessions that the sender has taken over from a replica, since their clients returned."""
    shares: SharedSubscriptionNotice | None = None


_decode: Final = msgspec.json.Decoder(ClientNotice).decode
encode_notice: Final = msgspec.json.encode


def read_notice(payload: bytes) -> ClientNotice:
    """Decode a notice. Return an empty notice if it is malformed."""
    try:
        return _decode(payload)
    except (ValueError, RecursionError):  # msgspec's errors are ValueErrors
        return ClientNotice()

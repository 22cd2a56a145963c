"""Notices between devices about their clients, as JSON on a topic that clients can neither read nor write."""

from typing import Final

import msgspec

from flockmq_broker.server.clients.shared_subscriptions.notice import ShareNotice


class ClientNotice(msgspec.Struct, omit_defaults=True):
    """A notice about the wills of lost clients, which are identified by their keys, or about shared subscriptions."""

    gone: list[str] = []
    """A query: the will keys of clients that the sender has lost, and that may be connected to another device."""
    wills: list[tuple[int, int]] = []
    """For each entry of `gone`: the hashes of the client id and of the will topic."""
    here: list[str] = []
    """An answer: the will keys of clients that are connected to the sender."""
    published: list[int] = []
    """The ids of wills that the sender has published because their clients' device is lost."""
    resumed: list[tuple[str, str]] = []
    """The devices and names of sessions that the sender has taken over from a replica, since their clients returned."""
    shares: ShareNotice | None = None


_decode: Final = msgspec.json.Decoder(ClientNotice).decode
encode_notice: Final = msgspec.json.encode


def read_notice(payload: bytes) -> ClientNotice:
    """Decode a notice. Return an empty notice if it is malformed."""
    try:
        return _decode(payload)
    except (ValueError, RecursionError):  # msgspec's errors are ValueErrors
        return ClientNotice()

"""Notices between devices about their clients, as JSON on a topic that clients neither receive nor write."""

from typing import Final

import msgspec

from flockmq_broker.server.clients.shared_subscriptions.notice import ShareNotice


class ClientNotice(msgspec.Struct, omit_defaults=True):
    """A notice: about the wills of lost clients, by the keys of the wills, or about shared subscriptions."""

    gone: list[str] = []
    """Lost by the sender, which asks whether they are connected elsewhere."""
    wills: list[tuple[int, int]] = []
    """Of those, in the same order: the hashes of client id and will topic."""
    here: list[str] = []
    """Connected to the sender."""
    published: list[int] = []
    """Numbers of wills that the sender has published, since the clients' device is lost."""
    shares: ShareNotice | None = None


_decode: Final = msgspec.json.Decoder(ClientNotice).decode
encode_notice: Final = msgspec.json.encode


def read_notice(payload: bytes) -> ClientNotice:
    """Return a notice; an empty one if it is malformed."""
    try:
        return _decode(payload)
    except (ValueError, RecursionError):  # msgspec's errors are ValueErrors
        return ClientNotice()

"""Checks message sizes, and reassembles large messages from their pieces, which are consecutive bundles of a stream.

The log holds all reliable bundles anyway, so nothing else is stored until the last piece arrives. If the log has
evicted a piece by then, the message is lost, and the loss is reported as a gap.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from flockmq_broker.mesh.events import Gap, MessageTooLongError
from flockmq_broker.mesh.limits import (
    LARGE_MESSAGE_BYTES_MAX,
    MESSAGE_BYTES_MAX,
    TOPIC_CHARACTERS_MAX,
)
from flockmq_broker.mesh.wire.bundle import START, InvalidBundleError, decode_body, decode_header
from flockmq_broker.mesh.wire.pieces import is_hidden, join, read_piece, read_pieces, seems_piece

if TYPE_CHECKING:
    from flockmq_broker.mesh.events import OwnBundle
    from flockmq_broker.mesh.spread.log import BundleLog, EncodedBundle
    from flockmq_broker.mesh.state import MeshState
    from flockmq_broker.mesh.wire.bundle import Header, Message, Position, Stream

__all__ = [
    "bundles_after",
    "check_size",
    "drop_unfinished",
    "join_pieces",
    "without_unfinished",
]


def check_size(topic: str, payload: bytes, *, may_be_large: bool) -> None:
    """Raise MessageTooLongError if topic or payload is too long.

    `may_be_large` is False for messages that must not make other messages wait behind them.
    """
    bytes_max = LARGE_MESSAGE_BYTES_MAX if may_be_large else MESSAGE_BYTES_MAX
    if len(payload) > bytes_max or len(topic) > TOPIC_CHARACTERS_MAX:
        raise MessageTooLongError(
            f"a payload of {len(payload)} bytes on a topic of {len(topic)} characters is over the "
            f"limits of {bytes_max} and {TOPIC_CHARACTERS_MAX}; split it into several messages"
        )


def join_pieces(
    state: MeshState, stored: EncodedBundle, payload: bytes, *, in_order: bool = True
) -> Message | None:
    """Return the message that a piece completes, or None.

    Args:
        state: The mesh's state.
        stored: The bundle of the piece, which is in the log.
        payload: The piece.
        in_order: Whether the piece is delivered in stream order. Pieces fetched as history come in any order.
    """
    header = stored.header
    incarnation, sequence = header.position
    after = upto = START
    try:
        place, total, _ = read_piece(payload)
        before, last = sequence - place - 1, sequence - place - 1 + total
        if in_order and place == 0:
            state.kept[header.stream].large = (header.previous, (incarnation, last))
        if in_order and sequence < last:
            return None
        if in_order:
            after, upto = state.kept[header.stream].large
            state.kept[header.stream].large = (START, START)
        bundles = state.log.encoded(header.stream, (incarnation, before), (incarnation, last))
        if not in_order and len(bundles) < total:
            return None
        return join(read_pieces(bundles))
    except InvalidBundleError:
        state.counters["large_incomplete"] += 1
        # Report a gap only if the first piece was seen. Otherwise that piece was in an earlier gap, or was sent before
        # this device joined.
        if upto == header.position:
            state.events.append(Gap(header.origin, header.lane, after, upto))
        return None


def drop_unfinished(state: MeshState, first: Header) -> None:
    """Drop the pieces of a message left unfinished by the incarnation before the one that begins with `first`."""
    stream = state.kept[first.stream]
    before, last = stream.large
    if first.previous < last < first.position and not first.closes_lost:
        state.log.drop_bodies(first.stream, before, last)
        stream.large = (START, START)


def without_unfinished(own: list[OwnBundle]) -> list[OwnBundle]:
    """Return this device's stored bundles without the pieces of messages that were unfinished when it was killed.

    These messages were never acknowledged to their publishers.
    """
    newest = {bundle.lane: bundle for bundle in sorted(own, key=_position)}
    first_pieces: dict[int, Position] = {}  # by lane: the first piece
    for lane, bundle in newest.items():
        if seems_piece(bundle.body):
            try:
                decode_body(decode_header(bundle.head), bundle.body)
                (piece,) = read_pieces([(bundle.head, bundle.body)])
            except InvalidBundleError:
                continue  # another topic, or damaged
            incarnation, sequence = bundle.position
            if piece.place + 1 < piece.total:
                first_pieces[lane] = (incarnation, sequence - piece.place)
    return [b for b in own if b.lane not in first_pieces or b.position < first_pieces[b.lane]]


def bundles_after(log: BundleLog, stream: Stream, position: Position) -> list[EncodedBundle]:
    """Return an incarnation's bundles after a position, extended back to the first piece of a large message."""
    incarnation, sequence = position
    end = (incarnation + 1, 0)
    bundles = log.between(stream, position, end)
    if bundles and seems_piece(bundles[0].body):
        first = decode_body(bundles[0].header, bundles[0].body)[0]
        if is_hidden(first):
            place = read_piece(first.payload).place
            bundles = log.between(stream, (incarnation, sequence - place), end)
    return bundles


def _position(own: OwnBundle) -> Position:
    return own.position

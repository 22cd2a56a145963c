"""Checks message sizes, and reassembles large messages from their pieces, which are consecutive bundles of a stream.

The log holds all reliable bundles anyway, so nothing else is stored until the last piece arrives. If the log has
evicted a piece by then, the message becomes a hole (`tables/holes.py`).
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from flockmq_broker.mesh.delivery import forks
from flockmq_broker.mesh.delivery.jumps import open_hole
from flockmq_broker.mesh.events import MessageTooLongError, Shortfall
from flockmq_broker.mesh.limits import (
    LARGE_MESSAGE_BYTES_MAX,
    MESSAGE_BYTES_MAX,
    TOPIC_CHARACTERS_MAX,
)
from flockmq_broker.mesh.wire.bundle import START, InvalidBundleError, decode_body, decode_header
from flockmq_broker.mesh.wire.pieces import is_hidden, join, read_piece, read_pieces, seems_piece

if TYPE_CHECKING:
    from flockmq_broker.mesh.events import OwnBundle
    from flockmq_broker.mesh.state import MeshState
    from flockmq_broker.mesh.tables.log import BundleLog, EncodedBundle
    from flockmq_broker.mesh.wire.bundle import Header, Message, Position, Span, Stream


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


def join_in_order(state: MeshState, header: Header, payload: bytes, now_ns: int) -> Message | None:
    """Handle a piece of a large message that arrives in order. Return the whole message if it is complete, or None."""
    stream, span = state.streams.reliable[header.stream], _span_of(state, header, payload)
    if span is None:
        return None
    before, last = span
    if header.sequence == before[1] + 1:
        stream.large = (header.previous, last)
    if header.position < last:
        return None
    (after, upto), stream.large = stream.large, (START, START)
    large = _join(state, header.stream, span)
    if large is not None:
        _close_hole(state, header.stream, span, now_ns)
        return large
    state.counters["large_incomplete"] += 1
    # If the first piece was not seen, it is in a hole already, or was sent before this device joined.
    if upto == last:
        before = after
    elif not state.holes.overlaps(header.stream, before, last):
        return None
    # The message is stamped with its last piece, so the hole must cover that, too.
    open_hole(state, header.stream, before, last, now_ns)
    state.loss_counts.add_shortfall(header.stream, Shortfall(before, last, 1))
    return None


def join_late(state: MeshState, header: Header, payload: bytes, now_ns: int) -> Message | None:
    """Handle a late piece of a large message, which fills a hole. Return the whole message if it is complete, or None.

    Until then the hole covers all pieces, since a restart empties the log.
    """
    span = _span_of(state, header, payload)
    if span is None or span[1] > state.streams.reliable[header.stream].position:
        return None  # `join_in_order` joins the message when the stream reaches its last piece
    large = _join(state, header.stream, span)
    if large is not None:
        _close_hole(state, header.stream, span, now_ns)
    elif len(state.log.encoded(header.stream, *span)) < span[1][1] - span[0][1]:
        state.holes.open(header.stream, *span, now_ns)
    else:  # nothing is missing, so the origin has abandoned this piece and begun the message anew
        forks.fill_hole(state, header, header.position, 0, now_ns)
    return large


def join_history(state: MeshState, header: Header, payload: bytes) -> Message | None:
    """Handle a piece of a large message that is fetched as history, in any order. Return the whole message, or None."""
    span = _span_of(state, header, payload)
    return None if span is None else _join(state, header.stream, span)


def _span_of(state: MeshState, header: Header, payload: bytes) -> Span | None:
    """Return the range of all pieces of the message that a piece belongs to; None if the piece is invalid."""
    try:
        number, total, _ = read_piece(payload)
    except InvalidBundleError:
        number = total = header.sequence
    before = header.sequence - number - 1
    if before < 0:
        state.counters["large_incomplete"] += 1
        return None
    return (header.incarnation, before), (header.incarnation, before + total)


def _join(state: MeshState, stream: Stream, span: Span) -> Message | None:
    """Return the message whose pieces are in a range of the log; None if some are missing or invalid."""
    bundles = state.log.encoded(stream, *span)
    if len(bundles) < span[1][1] - span[0][1]:
        return None
    try:
        return join(read_pieces(bundles))
    except InvalidBundleError:
        return None


def _close_hole(state: MeshState, stream: Stream, span: Span, now_ns: int) -> None:
    """Record that the pieces of a reassembled message are no longer missing from their stream."""
    if stream in state.holes.by_stream:
        bundles, last = state.log.between(stream, *span), span[1]
        was_missing = state.holes.overlaps(stream, bundles[-1].header.previous, last)
        forks.fill_hole(state, bundles[0].header, last, int(was_missing), now_ns)


def drop_unfinished(state: MeshState, first: Header) -> None:
    """Drop the pieces of a large message that its origin left unfinished; `first` begins its next incarnation."""
    stream = state.streams.reliable[first.stream]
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
            if piece.number + 1 < piece.total:
                first_pieces[lane] = (incarnation, sequence - piece.number)
    return [b for b in own if b.lane not in first_pieces or b.position < first_pieces[b.lane]]


def bundles_after(log: BundleLog, stream: Stream, position: Position) -> list[EncodedBundle]:
    """Return an incarnation's bundles after a position, extended back to the first piece of a large message."""
    incarnation, sequence = position
    end = (incarnation + 1, 0)
    bundles = log.between(stream, position, end)
    if bundles and seems_piece(bundles[0].body):
        first = decode_body(bundles[0].header, bundles[0].body)[0]
        if is_hidden(first):
            number = read_piece(first.payload).number
            bundles = log.between(stream, (incarnation, sequence - number), end)
    return bundles


def _position(own: OwnBundle) -> Position:
    return own.position

"""Backward-compatible aliases for members of `Node` that were moved or renamed. flockmq itself does not use them."""

from functools import reduce
from operator import attrgetter


def _moved(path: str) -> property:
    """Return a property that forwards to a dotted attribute path. It can be set and deleted, for `unittest.mock`."""
    *parents, name = path.split(".")

    def assign(node: object, value: object) -> None:
        setattr(reduce(getattr, parents, node), name, value)

    def delete(node: object) -> None:
        delattr(reduce(getattr, parents, node), name)

    return property(attrgetter(path), assign, delete, f"The earlier name of `{path}`.")


class MovedMembers:
    """Aliases for moved members of `Node`, which keep programs written for releases up to 0.11.0 working."""

    border = _moved("site_filter")
    wishes = _moved("interests")
    recall = _moved("read_back")
    is_passed_on = _moved("is_replicated")
    datagram_sender = _moved("datagrams.sender")
    datagram_receiver = _moved("datagrams.receiver")
    send_datagrams_with = _moved("datagrams.send_with")
    receive_datagram = _moved("datagrams.receive")
    own_topic = _moved("leased_topics.own")
    publish_leased = _moved("leased_topics.publish")
    other_writers = _moved("leased_topics.other_writers")
    lease_end_ns = _moved("leased_topics.end_ns")
    subscribed_leases = _moved("leased_topics.subscribed")

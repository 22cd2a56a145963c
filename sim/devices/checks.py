"""Judges the ledger and the devices at the end of a run, when all faults have ended and all devices are back.

No disk is ever destroyed and no message expires, so no loss is excused once a device of the site has stored a message.
A repeat is excused only where no device could have known better; `_excuses_repeat` lists the cases.
"""

from __future__ import annotations

from functools import partial
from itertools import pairwise
from math import inf
from typing import TYPE_CHECKING, Final, NamedTuple

from flockmq_broker.topics.topic_names import topic_matcher
from sim.devices.client import KEEP_ALIVE_S
from sim.devices.releases import PRESENT
from sim.devices.roles import JOBS, STATE
from sim.devices.site import HUB

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Mapping

    from sim.devices.client import Client
    from sim.devices.ledger import Message, Receipt, Trouble, Visit
    from sim.devices.site import Site

__all__ = ["CHECKS", "Finding", "Judge"]

LAST_S: Final = 1.0
"""What a client has acknowledged in this time before a kill or a cut may come again."""
UNSYNCED_S: Final = 6.0
"""The same before a power cut, since a device syncs what it has not promised to anybody only every five seconds."""
STAMP_S: Final = 0.1
"""How long a device may take to store the stamp of a queued message, by which a merge recognises it."""
RECOVERY_S: Final = 5.0
"""How long a fault still counts after its end: links are given up and dialled again, and gaps are repaired."""
WORKERS: Final = "workers"
SHOWN: Final = 3
"""How many messages of a finding are described."""
_HARMLESS: Final = frozenset({"clock", "hub", "hubcut"})
"""The faults that keep no device of the site from another."""


class Finding(NamedTuple):
    """A broken invariant."""

    at_s: float
    subject: str
    """The client or device."""
    text: str


class _Reader(NamedTuple):
    """A subscriber, or the members of the work queue together."""

    name: str
    clients: list[str]
    subscribed_s: dict[str, float]
    receipts: dict[str, list[Receipt]]


class Judge:
    """Has a method for each check, which yields its findings."""

    def __init__(self, site: Site, clients: Mapping[str, Client]) -> None:
        self._site, self._ledger = site, site.ledger
        self._clients = {name: each for name, each in clients.items() if each.role.is_judged}

    # Messages.

    def lost(self) -> Iterator[Finding]:
        """An acknowledged message reaches every client that had subscribed before it was published."""
        for reader in self._readers():
            if missing := self._missing(reader):
                text = f"never got {len(missing)}" + _lines(map(_describe, missing))
                yield Finding(missing[0].made_s, reader.name, text)

    def repeated(self) -> Iterator[Finding]:
        """Nothing that a client has acknowledged comes again."""
        return self._repeats(self._excuses_repeat)

    def repeated_at_merge(self) -> Iterator[Finding]:
        """Nor does it come again because the end of a fault brings the message to the client's next device."""
        return self._repeats(lambda *repeat: not self._came_with_merge(*repeat))

    def retained(self) -> Iterator[Finding]:
        """Retained values end equal at all devices, the hub and subscribers, and no older write wins."""
        ledger, nodes = self._ledger, self._site.nodes()
        writes = [each for each in ledger.messages.values() if each.topic.startswith("state/")]
        for topic in sorted({each.topic for each in writes}):
            values = {name: node.retained_value(topic) or b"" for name, node in nodes.items()}
            for name, client in self._clients.items():
                if STATE in client.filters:
                    values[name] = ledger.values[name].get(topic, b"")
            first, own = next(iter(values.values())), [w for w in writes if w.topic == topic]
            last = _lines(map(_describe, reversed(own)))
            if differing := [name for name, value in values.items() if value != first]:
                found = ", ".join(f"{name} {_name_of(value)}" for name, value in values.items())
                yield Finding(own[-1].made_s, differing[0], f"{topic} differs: {found}{last}")
            elif not ledger.counts["clock"] and _is_outdated(first, own):
                yield Finding(own[-1].made_s, "", f"{topic} ends as {_name_of(first)}{last}")

    # Sessions.

    def one_session(self) -> Iterator[Finding]:
        """A client with a persistent session has it at exactly one device."""
        for name, client in self._clients.items():
            owners = [
                at for at, node in self._site.nodes().items() if name in node.clients.sessions
            ]
            if client.role.is_persistent and len(owners) != 1 and not client.is_dead:
                yield Finding(self._ledger.now(), name, f"has sessions at {owners}")

    def session_found(self) -> Iterator[Finding]:
        """A client is told that it has no session only after a fault."""
        for name, client in self._clients.items():
            for before, visit in pairwise(self._ledger.visits[name]):
                is_calm = not self._troubles(min(before.ended_s, visit.dialled_s), visit.accepted_s)
                if client.role.is_persistent and not visit.has_session and is_calm:
                    text = f"has no session at {visit.device}, after it was at {before.device}"
                    yield Finding(visit.accepted_s, name, text)

    def replicated(self) -> Iterator[Finding]:
        """Every session has a replica again, whatever has happened to other sessions."""
        for name, node in self._site.nodes().items():
            movable = node.statistics().broker.log.movable
            if name != HUB and movable.copied < movable.sessions:
                text = f"only {movable.copied} of its {movable.sessions} sessions have a replica"
                yield Finding(self._ledger.now(), name, text)

    def will_published(self) -> Iterator[Finding]:
        """The will of a client that is gone for good is published."""
        for name, client in self._clients.items():
            last = self._ledger.visits[name][-1]
            wills = [at_s for will, at_s in self._ledger.wills.items() if _client_of(will) == name]
            has_left = last.goodbye_s < inf
            if client.is_dead and not has_left and max(wills, default=0) < last.accepted_s:
                yield Finding(last.ended_s, name, f"is gone from {last.device}, without its will")

    def will_withheld(self) -> Iterator[Finding]:
        """Without a fault, no will is published after DISCONNECT, before its delay, or if its client is back."""
        for name, client in self._clients.items():
            visits, delay_s = self._ledger.visits[name], client.role.will_delay_s or 0
            for visit, following in zip(visits, [*visits[1:], None], strict=False):
                at_s = self._ledger.wills.get(visit.will)
                if at_s is None or self._troubles(min(visit.ended_s, at_s) - LAST_S, at_s):
                    continue
                due_s = visit.ended_s + delay_s
                is_back = following is not None and following.accepted_s < due_s - LAST_S
                if visit.goodbye_s < inf or is_back or at_s < due_s - KEEP_ALIVE_S / 2:
                    text = f"its will of {visit.accepted_s:.2f} at {visit.device} was published"
                    yield Finding(at_s, name, text)

    # Reports.

    def loss_named(self) -> Iterator[Finding]:
        """A client's loss is named in the status of a device, with the true count if it gives one."""
        for reader in self._readers():
            missing, named = self._missing(reader), self._named_losses(reader.clients)
            counts = [number for number, _ in named]
            is_true = named and (0 in counts or sum(counts) == len(missing))
            if missing and not is_true and not self._clients[reader.clients[0]].role.is_at_hub:
                text = f"lost {len(missing)}, and the devices name {[text for _, text in named]}"
                yield Finding(missing[0].made_s, reader.name, text)

    def no_false_loss(self) -> Iterator[Finding]:
        """No device names a loss of a client that has lost nothing."""
        readers = self._readers()
        losers = {name for reader in readers if self._missing(reader) for name in reader.clients}
        for name in self._clients:
            if name not in losers and (named := self._named_losses([name])):
                yield Finding(self._ledger.now(), name, f"lost nothing, but {named[0][1]}")

    def no_exception(self) -> Iterator[Finding]:
        """No task or callback of a device raises an exception."""
        return (Finding(*each) for each in self._ledger.exceptions[:1])

    def served(self) -> Iterator[Finding]:
        """In the end every device runs, and every client is connected and has its acknowledgements."""
        now_s = self._ledger.now()
        for name, device in self._site.devices.items():
            if device.node is None:
                yield Finding(now_s, name, "does not run")
        for name, client in self._clients.items():
            if not client.is_settled:
                waiting = _lines(map(_describe, client.unacknowledged.values()))
                yield Finding(now_s, name, f"is not connected, or waits for an answer{waiting}")

    # Internals.

    def _readers(self) -> list[_Reader]:
        ledger, readers = self._ledger, []
        workers = [name for name, client in self._clients.items() if JOBS in client.filters]
        for name, client in self._clients.items():
            if client.filters and name not in workers:
                readers.append(
                    _Reader(name, [name], ledger.subscribed_s[name], ledger.receipts[name])
                )
        if workers:
            jobs: dict[str, list[Receipt]] = {}
            for name in workers:
                for job, receipts in ledger.receipts[name].items():
                    jobs[job] = sorted(jobs.get(job, []) + receipts, key=lambda each: each.at_s)
            readers.append(_Reader(WORKERS, workers, {"jobs/#": 0.0}, jobs))
        return readers

    def _missing(self, reader: _Reader) -> list[Message]:
        filters = [
            (topic_matcher(each), s) for each, s in reader.subscribed_s.items() if each != STATE
        ]
        return [
            message
            for name, message in self._ledger.messages.items()
            if name not in reader.receipts
            and message.acknowledged_s < inf
            and any(message.made_s > since_s and fits(message.topic) for fits, since_s in filters)
            and not self._fell_into_takeover(message)
        ]

    def _fell_into_takeover(self, message: Message) -> bool:
        """Return whether a message of the hub's client was stored by no device, while gateways may have changed roles.

        It then waits in the session of the wrong gateway, which discards it: see "Two gateways" in docs/bridges.md.
        """
        if message.visits[0].device != HUB or len(self._site.gateways) < 2:
            return False
        arrivals = [each for each in message.arrived_s.items() if each[0] != HUB]
        troubles = self._ledger.during(message.made_s - 2 * RECOVERY_S, message.read_s + LAST_S)
        is_stored = any(not self._forgot(device, at_s, inf) for device, at_s in arrivals)
        return not is_stored and any(each.kind != "clock" for each in troubles)

    def _named_losses(self, clients: list[str]) -> list[tuple[int, str]]:
        return [
            (loss.messages, f"{device} names {loss.messages or 'some'} as lost: {loss.cause}")
            for device, node in self._site.nodes().items()
            for loss in node.statistics().broker.log.lost
            if loss.kind == "client" and loss.name in clients
        ]

    def _repeats(self, excuses: Callable[[Message, Receipt, Receipt], bool]) -> Iterator[Finding]:
        for reader in self._readers():
            found = []
            for name, receipts in reader.receipts.items():
                message = self._ledger.messages[name]
                repeats = _unexcused(receipts, partial(excuses, message))
                if repeats and len(repeats) > self._copies(message, reader.clients[0]):
                    found.append((repeats[-1].at_s, _describe(message, receipts)))
            if found:
                text = f"got {len(found)} again" + _lines(text for _, text in sorted(found))
                yield Finding(min(found)[0], reader.name, text)

    def _copies(self, message: Message, client: str) -> int:
        """Return how many copies of a message a client may get that no device can tell from new messages.

        Its publisher may have sent it again. And a merge takes it again if it has waited without a stamp.
        """
        visits = message.visits
        is_exact = message.qos == 2 and not self._troubles(message.made_s, visits[-1].accepted_s)
        return (0 if is_exact else len(visits) - 1) + any(
            self._lacks_stamp(message, visit) for visit in self._ledger.visits[client]
        )

    def _lacks_stamp(self, message: Message, visit: Visit) -> bool:
        """Return whether a message reached the device of a visit before its upgrade, or just before it was killed."""
        at_s = message.arrived_s.get(visit.device, -inf)
        return visit.accepted_s < at_s and any(
            (each.kind == "upgrade" and visit.release != PRESENT)
            or (each.kind in {"kill", "power"} and 0 <= each.from_s - at_s <= STAMP_S)
            for each in self._ledger.during(at_s, inf)
            if visit.device in each.machines
        )

    def _excuses_repeat(self, message: Message, first: Receipt, again: Receipt) -> bool:
        """Return whether a repeat is one that the devices cannot avoid."""
        ledger, device = self._ledger, first.visit.device
        if first.qos == 1 and not self._was_acknowledged(first, again):
            return True
        # Bridges and work queues deliver at least once: after a fault, another device takes over.
        if message.topic.startswith(("jobs/", "orders/")) or device == HUB:
            since_s = message.made_s - RECOVERY_S
            return any(each.kind != "clock" for each in ledger.during(since_s, again.at_s))
        known_s = first.at_s if first.acknowledged_s > again.at_s else first.acknowledged_s
        if self._forgot(device, known_s, again.at_s) or self._escapes_history(
            message, first, again
        ):
            return True
        # The client went to a device that had no chance to hear of the acknowledgement.
        visited = {each.device for each in self._visits_between(first, again)}
        troubles = self._troubles(known_s, again.at_s)
        is_concerned = self._site.is_ring or any(
            each.kind in {"split", "oneway"} or visited & set(each.machines) for each in troubles
        )
        is_apart = bool(troubles) and not _has_calm(troubles, known_s, again.at_s)
        return len(visited) > 1 and is_concerned and is_apart

    def _came_with_merge(self, message: Message, first: Receipt, again: Receipt) -> bool:
        """Return whether the message reached the second device only when the acknowledgement could have, too."""
        arrived_s = message.arrived_s.get(again.visit.device, 0.0)
        is_late = first.acknowledged_s + LAST_S < arrived_s and first.visit.device != HUB
        is_calm = all(each.kind in _HARMLESS for each in self._ledger.during(arrived_s, again.at_s))
        # The session waits for the merge only if the message's clock is older than the connection.
        has_wrong_clock = any(each.kind == "clock" for each in self._ledger.during(0, again.at_s))
        return (
            is_late
            and is_calm
            and message.topic.startswith("data/")
            and not has_wrong_clock
            and not self._forgot(first.visit.device, first.acknowledged_s, again.at_s)
            and not self._escapes_history(message, first, again)
        )

    def _escapes_history(self, message: Message, first: Receipt, again: Receipt) -> bool:
        """Return whether sessions may have merged, and their history could not record the acknowledgement.

        Earlier releases keep no history. A history counts in bundles, so it omits one that is partly acknowledged.
        And a merge learns nothing from a session in which a message without a stamp waits.
        """
        if first.visit is again.visit or not self._troubles(first.at_s, again.at_s):
            return False
        origin, at_s = next(iter(message.arrived_s.items()), ("", 0.0))
        receipts = self._ledger.receipts[first.visit.client]
        unfinished = [
            self._ledger.messages[name]
            for name, each in receipts.items()
            if each[0].acknowledged_s > first.visit.ended_s
        ]
        return first.visit.release != PRESENT or any(
            other.arrived_s.get(origin) == at_s or self._lacks_stamp(other, first.visit)
            for other in unfinished
        )

    def _was_acknowledged(self, first: Receipt, again: Receipt) -> bool:
        """Return whether the device read the acknowledgement before the client connected again."""
        later = [v for v in self._ledger.visits[first.visit.client] if v.dialled_s > first.at_s]
        is_same_connection = first.visit is again.visit
        return is_same_connection or first.acknowledged_s < min(
            later[0].dialled_s if later else inf, again.at_s
        )

    def _forgot(self, device: str, known_s: float, until_s: float) -> bool:
        """Return whether a device ended before it had to have stored what it learned at a time."""
        own = [each for each in self._ledger.during(known_s, until_s) if device in each.machines]
        stored_s = known_s
        for each in sorted(own, key=lambda each: each.from_s):
            if each.kind in {"disk", "pause"} and each.from_s <= stored_s + LAST_S:
                stored_s = max(stored_s, each.to_s + UNSYNCED_S * (each.kind == "disk"))
        margins_s = {"kill": LAST_S, "power": UNSYNCED_S}
        if stored_s > known_s:  # otherwise a device that stops in order has stored it
            margins_s |= {"stop": 0.0, "upgrade": 0.0}
        return any(each.from_s <= stored_s + margins_s.get(each.kind, -inf) for each in own)

    def _visits_between(self, first: Receipt, again: Receipt) -> list[Visit]:
        visits = self._ledger.visits[first.visit.client]
        return visits[visits.index(first.visit) : visits.index(again.visit) + 1]

    def _troubles(self, from_s: float, to_s: float) -> list[Trouble]:
        """Return the faults that may have kept devices from each other in a period."""
        troubles = self._ledger.during(from_s - RECOVERY_S, to_s)
        return [each for each in troubles if each.kind not in _HARMLESS]


CHECKS: Final[dict[str, Callable[[Judge], Iterator[Finding]]]] = {
    check.__name__.replace("_", "-"): check
    for check in (
        Judge.no_exception,
        Judge.served,
        Judge.lost,
        Judge.repeated,
        Judge.repeated_at_merge,
        Judge.retained,
        Judge.one_session,
        Judge.session_found,
        Judge.replicated,
        Judge.will_published,
        Judge.will_withheld,
        Judge.loss_named,
        Judge.no_false_loss,
    )
}
"""The checks by name, the gravest first."""


def _unexcused(
    receipts: list[Receipt], excuses: Callable[[Receipt, Receipt], bool]
) -> list[Receipt]:
    """Return the repeats of one message that are left if each earlier receipt may excuse one."""
    earlier, left = receipts[:1], []
    for again in receipts[1:]:
        first = next((each for each in reversed(earlier) if excuses(each, again)), None)
        if first is None:
            left.append(again)
        else:
            earlier.remove(first)
        earlier.append(again)
    return left


def _has_calm(troubles: list[Trouble], from_s: float, to_s: float) -> bool:
    """Return whether a period has LAST_S in a row without any of these faults."""
    for each in sorted(troubles, key=lambda each: each.from_s):
        if each.from_s - from_s > LAST_S:
            return True
        from_s = max(from_s, each.to_s + RECOVERY_S)
    return to_s - from_s > LAST_S


def _is_outdated(value: bytes, writes: list[Message]) -> bool:
    """Return whether an acknowledged write came after each write of a value had been read and acknowledged."""
    newest_s = max((each.made_s for each in writes if each.acknowledged_s < inf), default=0.0)
    own_s = max(
        (max(w.acknowledged_s, w.read_s) for w in writes if w.payload == value), default=0.0
    )
    return own_s + LAST_S < newest_s


def _client_of(will: bytes) -> str:
    return will.decode().partition(":")[0]


def _name_of(payload: bytes) -> str:
    return payload.partition(b" ")[0].decode() or "none"


def _lines(texts: Iterable[str]) -> str:
    return "".join(f"\n{text}" for text, _ in zip(texts, range(SHOWN), strict=False))


def _describe(message: Message, receipts: Iterable[Receipt] = ()) -> str:
    """Return the way of a message."""
    sent = "+".join(visit.device for visit in message.visits) or "no device"
    arrivals = ", ".join(f"{name} {at_s:.2f}" for name, at_s in message.arrived_s.items())
    parts = [
        f"{message.name}{'' if message.payload else ' (a deletion)'} made {message.made_s:.2f}",
        f"sent to {sent}, acknowledged {_time(message.acknowledged_s)}",
        *([f"reached {arrivals}"] if arrivals else []),
        *(
            f"{each.visit.client} got it from {each.visit.device} {each.at_s:.2f}, "
            f"which read the answer {_time(each.acknowledged_s)}"
            for each in receipts
        ),
    ]
    return "; ".join(parts)


def _time(at_s: float) -> str:
    return "never" if at_s == inf else f"{at_s:.2f}"

"""Checks the ledger and the devices at the end of a run, when all faults have ended and all devices are back.

`excuses.py` has the cases in which a loss or a repeat is no violation.
"""

from __future__ import annotations

from functools import partial
from itertools import pairwise
from math import inf
from typing import TYPE_CHECKING, Final, NamedTuple

from flockmq_broker.topics.topic_names import topic_matcher
from sim.devices.client import KEEP_ALIVE_S
from sim.devices.excuses import LAST_S, Excuses
from sim.devices.roles import JOBS, STATE
from sim.devices.site import HUB

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Mapping

    from sim.devices.client import Client
    from sim.devices.ledger import Message, Receipt
    from sim.devices.site import Site

__all__ = ["CHECKS", "Finding", "RunChecker"]

WORKERS: Final = "workers"
SHOWN: Final = 3
"""How many messages of a finding are described."""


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


class RunChecker:
    """Has a method for each check, which yields its findings."""

    def __init__(self, site: Site, clients: Mapping[str, Client]) -> None:
        self._site, self._ledger, self._excuses = site, site.ledger, Excuses(site)
        self._clients = {name: each for name, each in clients.items() if each.role.is_checked}

    # Messages.

    def lost(self) -> Iterator[Finding]:
        """An acknowledged message reaches every client that had subscribed before it was published."""
        for reader in self._readers():
            if missing := self._missing(reader):
                text = f"never got {len(missing)}" + _lines(map(_describe, missing))
                yield Finding(missing[0].made_s, reader.name, text)

    def repeated(self) -> Iterator[Finding]:
        """Nothing that a client has acknowledged comes again."""
        return self._repeats(lambda *repeat: bool(self._excuses.why_unavoidable(*repeat)))

    def reasons_of_repeats(self) -> Iterator[str]:
        """Yield a reason for every repeat, so that a run that passes shows how much was excused.

        MQTT makes a new message of each PUBLISH that a device reads at QoS 1. These repeats are counted first, since
        they would otherwise use up the share of any excuse that happens to fit.
        """
        for reader in self._readers():
            for name, receipts in reader.receipts.items():
                message = self._ledger.messages[name]
                resends = len(message.reads_s) - 1 if message.qos == 1 else 0
                reasons = [self._excuses.why_unavoidable(message, *p) for p in pairwise(receipts)]
                for number, reason in enumerate(sorted(reasons, key=bool)):
                    yield "publisher's resend at QoS 1" if number < resends else reason or "others"

    def repeated_at_merge(self) -> Iterator[Finding]:
        """Nor does it come again because the end of a fault brings the message to the client's next device."""
        return self._repeats(lambda *repeat: not self._excuses.came_with_merge(*repeat))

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
                is_calm = not self._excuses.troubles(
                    min(before.ended_s, visit.dialled_s), visit.accepted_s
                )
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
                if at_s is None or self._excuses.troubles(min(visit.ended_s, at_s) - LAST_S, at_s):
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
            named = list(self._named_losses([name]))
            if named and name not in losers:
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
        ]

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
                if repeats and len(repeats) > self._excuses.copies(message, reader.clients[0]):
                    found.append((repeats[-1].at_s, _describe(message, receipts)))
            if found:
                text = f"got {len(found)} again" + _lines(text for _, text in sorted(found))
                yield Finding(min(found)[0], reader.name, text)


CHECKS: Final[dict[str, Callable[[RunChecker], Iterator[Finding]]]] = {
    check.__name__.replace("_", "-"): check
    for check in (
        RunChecker.no_exception,
        RunChecker.served,
        RunChecker.lost,
        RunChecker.repeated,
        RunChecker.repeated_at_merge,
        RunChecker.retained,
        RunChecker.one_session,
        RunChecker.session_found,
        RunChecker.replicated,
        RunChecker.will_published,
        RunChecker.will_withheld,
        RunChecker.loss_named,
        RunChecker.no_false_loss,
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


def _is_outdated(value: bytes, writes: list[Message]) -> bool:
    """Return whether an acknowledged write came after each write of a value had been read and acknowledged."""
    newest_s = max((each.made_s for each in writes if each.acknowledged_s < inf), default=0.0)
    own_s = max(
        (max([w.acknowledged_s, *w.reads_s]) for w in writes if w.payload == value), default=0.0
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

"""A device forwards each class of bundle over each state of link as the table of docs/developers/protocol.md says.

The test builds a bundle and a link for each combination of the table's terms, and looks at what is queued.
"""

import itertools
import re
from random import Random

import pytest
from msgspec.structs import replace

from flockmq_broker.mesh.forwarding.forwarder import COPIED_BYTES_MAX
from flockmq_broker.mesh.limits import MS
from flockmq_broker.mesh.link.link_role import DETACHED, SPARE, UPLINK, WIRED, WIRELESS
from flockmq_broker.mesh.link.peer import Peer
from flockmq_broker.mesh.link.peer_mutes import mute_key
from flockmq_broker.mesh.state_machine import Mesh
from flockmq_broker.mesh.tables.log import EncodedBundle
from flockmq_broker.mesh.wire.bundle import Header
from flockmq_broker.mesh.wire.fanout import LIMITED_FANOUT, UPDATE
from flockmq_broker.mesh.wire.frame import RESENT
from tests.support.paths import ROOT

NOW_NS = 10_000 * MS
TOPIC_HASH = 7
BUNDLES = [
    ({"reliable"}, {"lane": 5}),
    ({"reliable", "resent"}, {"lane": 5, "hops": RESENT}),
    ({"reliable", "flooded"}, {"lane": 3}),
    ({"reliable", "resent"}, {"lane": 3, "hops": RESENT}),
    ({"reliable", "limited", "bookkeeping"}, {"lane": 3, "mark": LIMITED_FANOUT}),
    ({"reliable", "limited", "small update"}, {"lane": 3, "mark": UPDATE}),
    ({"reliable", "limited"}, {"lane": 3, "mark": UPDATE, "size_bytes": COPIED_BYTES_MAX}),
    ({"reliable", "limited", "small update", "resent"}, {"lane": 3, "mark": UPDATE, "hops": RESENT}),
    ({"update before a flood"}, {"lane": 3}),
    ({"update before a flood"}, {"lane": 2}),
    ({"best-effort"}, {"lane": 4}),
    ({"best-effort", "resent"}, {"lane": 4, "hops": RESENT}),
    ({"best-effort", "limited"}, {"lane": 4, "mark": LIMITED_FANOUT}),
    ({"best-effort", "timely"}, {"lane": 4, "lifetime_ms": 499}),
    ({"best-effort", "timely", "limited"}, {"lane": 4, "lifetime_ms": 499, "mark": LIMITED_FANOUT}),
    ({"best-effort", "flooded"}, {"lane": 2}),
    ({"best-effort", "flooded", "timely"}, {"lane": 2, "lifetime_ms": 499}),
]  # fmt: skip
WAYS = [
    {"own"},
    {"own", "large fleet"},
    set(),
    {"large fleet", "relayed in a large fleet"},
    {"from the uplink"},
    {"from its origin"},
]
ROLES = [set(), {"lazy"}, {"spare"}, {"spare", "wireless"}, {"to a leaf"}]
STATES = ["suspended", "muted", "redundant", "around leaves", "lossy", "late"]
RARER_STATES = [{"lossy", each} for each in ("unpaced", "busy", "backlogged", "lossy sender")]
RARER_STATES += [{"backed up"}, {"backed up", "suspended"}]


def documented_rules():
    section = (
        (ROOT / "docs/developers/protocol.md").read_text().partition("### Who gets a bundle")[2]
    )
    rows = re.findall(r"^\| (.+) \| (.+) \| (.+) \|$", section.partition("\n#")[0], re.MULTILINE)
    return [(f"{bundle}, {link}".split(", "), action) for bundle, link, action in rows[1:]]


def holds(term, facts):
    return term == "any" or (term[4:] not in facts if term.startswith("not ") else term in facts)


def cases():
    """Yield the facts of each case, and the fields of its bundle."""
    states = [
        set(each) for n in range(len(STATES) + 1) for each in itertools.combinations(STATES, n)
    ]
    for (bundle, fields), *others in itertools.product(BUNDLES, WAYS, ROLES, states + RARER_STATES):
        facts = bundle.union(*others)
        if facts & {"late", "unpaced", "busy", "backlogged"}:
            facts.add("slow")
        if "to a leaf" in facts and ("bookkeeping" in facts or {"timely", "muted"} <= facts):
            facts.add("delay-tolerant")
        if not {"own", "lossy sender"} <= facts:
            yield facts, fields


def bundle_of(origin, lane, *, sequence=2, hops=1, mark=0, lifetime_ms=60_000, size_bytes=10):
    header = Header(
        origin=origin, lane=lane, incarnation=1, sequence=sequence, clock=1 << 16 | mark,
        lifetime_ms=lifetime_ms, messages=1, body_bytes=size_bytes, topics=(TOPIC_HASH,),
    )  # fmt: skip
    return EncodedBundle(header, b"head", bytes(size_bytes), None, hops)


def link_with(facts, origin):
    peer = Peer("b", NOW_NS, 0)
    peer.hello, peer.suspended = object(), "suspended" in facts
    peer.role.use = SPARE if "spare" in facts else UPLINK * ("to a leaf" in facts)
    peer.role.received = replace(DETACHED, use=UPLINK * ("to a leaf" in facts))
    peer.role.medium = WIRELESS if "wireless" in facts else WIRED
    peer.role.is_redundant, peer.role.keeps_withheld = (
        "redundant" in facts,
        "around leaves" in facts,
    )
    peer.role.backed_up = {origin} if "backed up" in facts else set()
    peer.lateness.is_late, peer.window.is_paced = "late" in facts, "unpaced" not in facts
    peer.loss.update("lossy" in facts and "lossy sender" not in facts, NOW_NS)
    peer.shared_frame.release(NOW_NS)  # an idle link would not batch
    if "busy" in facts:
        peer.window.is_limiting, peer.window.sent_bytes = True, peer.window.size_bytes
    if "backlogged" in facts:
        peer.window.on_ping(NOW_NS)
        peer.last_received_ns += 2_000 * MS  # the ping is overdue by more than a second
    if "muted" in facts:
        peer.mutes.keys.add(mute_key(origin, TOPIC_HASH))
    return peer


def observed_action(mesh, facts, fields):
    """Forward a bundle, and name what its link has queued."""
    origin, sender = "a", None
    if "own" not in facts:
        origin, sender = "z", Peer("z" if "from its origin" in facts else "c", NOW_NS, 0)
        sender.role.sent = replace(DETACHED, use=UPLINK * ("from the uplink" in facts))
        sender.loss.update("lossy sender" in facts, NOW_NS)
    mesh._state.peers.clear()
    mesh._forwarder.forget_origin(origin)
    update = bundle_of(origin, lane=3, sequence=1, mark=UPDATE)
    if "update before a flood" in facts:
        mesh._forwarder.forward(update, NOW_NS, sender)
    peer = mesh._state.peers["b"] = link_with(facts, origin)
    mesh.fleet_size.update(20 if "large fleet" in facts else 2)
    mesh._tree.lazy[origin] = {"b"} if "lazy" in facts else set()
    mesh._forwarder.forward(bundle_of(origin, **fields), NOW_NS, sender)
    if "update before a flood" in facts:
        is_pushed = peer.outbox.has_reliable((update.stream, update.position, ""))
        return "push" if is_pushed else "skip"
    is_copied, is_batched = peer.announcements.copies.size_bytes, peer.shared_frame.due_ns
    seen = {
        "push": peer.outbox.count and not is_batched,
        "batch": is_batched,
        "copy": is_copied,
        "announce": peer.announcements.take() and not is_copied,
        "hold back": peer.role.withheld.size_bytes,
    }
    return " and ".join(action for action in seen if seen[action]) or "skip"


@pytest.mark.slow
def test_each_case_follows_the_table_and_each_row_decides_a_case():
    rules, mesh, used = documented_rules(), Mesh("a", Random(0), now_ns=NOW_NS, wall_ms=0), set()
    for facts, fields in cases():
        row = next(at for at, (terms, _) in enumerate(rules) if all(holds(t, facts) for t in terms))
        assert observed_action(mesh, facts, fields) == rules[row][1], (sorted(facts), rules[row])
        used.add(row)
    assert [rule for at, rule in enumerate(rules) if at not in used] == []

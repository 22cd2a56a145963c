"""A hostile neighbour, and a driver that checks what it costs.

`HostileNeighbour` creates random frames: valid ones, ones with impossible numbers, and damaged ones. `Driver` runs one
mesh, and fails if its timer fires again and again without any result, or if it sends what no device can read.
`containers` finds every collection in a mesh, to check that none grows without limit.
"""

from collections import OrderedDict, deque
from enum import Enum
from itertools import chain

from flockmq_broker.mesh.events import CloseLink, DeliveryEvent, ProtocolViolation
from flockmq_broker.mesh.limits import MS
from flockmq_broker.mesh.state_machine import Mesh
from flockmq_broker.mesh.wire import frame
from flockmq_broker.mesh.wire.bundle import Header, Message, encode_body, encode_header
from flockmq_broker.mesh.wire.control import (
    _KINDS,
    Ack,
    Attachment,
    BootId,
    BundleRequest,
    CertificateRequest,
    Certificates,
    Digest,
    Entries,
    EntryRequest,
    Forks,
    GraftPrune,
    Hello,
    IHave,
    Mutes,
    NoRoute,
    Ping,
    Proofs,
    Ranges,
    TallyRequest,
    TombstoneRequest,
    Tombstones,
    Totals,
    _decoders,
    decode_control,
    encode_control,
)
from flockmq_broker.mesh.wire.fragments import FRAGMENT_BYTES, FRAGMENTS_MAX, split_record
from flockmq_broker.mesh.wire.frame import NO_EXPIRY
from flockmq_broker.mesh.wire.tags import with_tag

NOW_NS = 10**12
POSSIBLE = (1, 2, 5, 100, 10_000)
NUMBERS = (
    *POSSIBLE, 0, -1, -(2**63), 2**31, 2**32 - 1, 2**32, 2**59, 2**63 - 1, 2**63, 2**64 - 1
)  # fmt: skip
KINDS = [kind for kind in _KINDS if kind is not Hello]
"""The classes of control messages that it sends. A false hello would only close the link."""


class HostileNeighbour:
    """Creates random frames.

    Args:
        random: The source of randomness.
        devices: Device names to use besides invented ones.
        only: Send only control messages of this class, or only bundles for `Header`, without impossible numbers, which
            would close the link at once. None for records of all kinds.
        authenticators: Create the tags of most bundles; without any, bundles have no tags.
    """

    def __init__(self, random, devices, *, only=None, authenticators=()):
        self.authenticators = authenticators
        self.random = random
        self.devices = devices
        self.only = only
        self.numbers = POSSIBLE if only else NUMBERS
        self.invented = 0

    def number(self):
        return self.random.choice(self.numbers)

    def name(self):
        if self.random.random() < 0.5:
            return self.random.choice(self.devices)
        self.invented += 1
        return f"x{self.invented}"

    def row(self, count):
        lane = self.random.randrange(5) * 2 + (count == 4 or self.random.random() < 0.5)
        return (self.name(), lane, *(self.number() for _ in range(count)))

    def rows(self, count):
        return [self.row(count) for _ in range(self.random.randrange(6))]

    def topics(self):
        return [self.number() % 2**64 for _ in range(self.random.randrange(5))]

    def versions(self):
        number = self.number
        return [
            (number(), number(), number(), self.name()) for _ in range(self.random.randrange(5))
        ]

    def range(self):
        return (0, 0) if self.only else (self.random.randrange(18), self.number())

    def control(self, kind):
        """Return a control message of a class in KINDS."""
        random, number = self.random, self.number
        flag = random.random() < 0.5
        horizon = 0 if flag or self.only else number()
        make = {
            Attachment: lambda: Attachment(
                abs(number()) % 2**63,
                self.name()[:32],
                *(random.randrange(each) for each in (18, 3, 1_024)),
            ),
            BootId: lambda: BootId(abs(number()) % 2**63, flag),
            Ping: lambda: Ping(*(abs(number()) % 2**63 for _ in range(3))),
            Digest: lambda: Digest(
                flag, flag, random.random() < 0.2, number(), number(), number(), self.rows(4)
            ),
            BundleRequest: lambda: BundleRequest(self.rows(4)),
            TallyRequest: lambda: TallyRequest([row[:2] for row in self.rows(4)]),
            Mutes: lambda: Mutes(flag, *([abs(number()) % 2**63 for _ in range(3)] for _ in "ab")),
            Forks: lambda: Forks([("a", 5, number(), number(), number())]),
            TombstoneRequest: lambda: TombstoneRequest([(number(), number())]),
            Tombstones: lambda: Tombstones([(number(), number(), abs(number()) % 2**63)]),
            Totals: lambda: Totals(
                [
                    (*row[:2], *(abs(each) % 2**62 for each in (*row[2:], number())))
                    for row in self.rows(4)
                ]
            ),
            Ranges: lambda: Ranges(
                horizon,
                [(*self.range(), random.randbytes(128)) for _ in range(2)],
                [(*self.range(), [] if self.only else self.versions())],
            ),
            Entries: lambda: Entries(
                [
                    (self.name(), random.randbytes(3), random.randrange(3), number(), number(), "o")
                    for _ in range(random.randrange(5))
                ]
            ),
            EntryRequest: lambda: EntryRequest(horizon, self.topics(), self.topics()),
            IHave: lambda: IHave(
                [(*self.row(2), random.randrange(256)) for _ in range(random.randrange(6))]
            ),
            GraftPrune: lambda: GraftPrune(*([self.name() for _ in range(3)] for _ in range(2))),
            Ack: lambda: Ack(self.name(), number(), self.name(), number(), flag, number()),
            NoRoute: lambda: NoRoute(self.name(), number(), self.name(), number(), flag),
            CertificateRequest: lambda: CertificateRequest(
                [abs(number()) % 2**63 or 1 for _ in range(random.randrange(3))]
            ),
            Proofs: lambda: Proofs([(self.name(), random.randbytes(50), random.randbytes(9))]),
            Certificates: lambda: Certificates(
                [(abs(number()) % 2**63 or 1, random.randbytes(40))]
            ),
        }
        return make[kind]()

    def bundle(self):
        """Return a BUNDLE or UNICAST record."""
        random = self.random
        to = self.name() if random.random() < 0.3 else ""
        lane = random.choice((1, 3, 5)) if to else random.randrange(10)
        clock = 1 + random.choice((0, 5 << 16, 2**58))
        flags = (lane & 1) << 1 | (not to and random.random() < 0.3)
        lifetime_ms = 1_000 if to else random.choice((0, 1_000))
        filling = b"flood" * random.choice((0, 0, 0, 50_000))
        message = Message(clock, flags, lifetime_ms, 0, self.name(), random.randbytes(9) + filling)
        body, compressed = encode_body([message])
        first = lane & 1 and not to and random.random() < 0.2
        header = Header(
            self.name(), lane, random.randrange(1, 5), 1 if first else random.randrange(1, 40),
            1, clock, lifetime_ms, len(body), closes=(0, 5) if first else None, to=to,
            compressed=compressed or random.random() < 0.05,
        )  # fmt: skip
        remaining_ms = random.choice((1, lifetime_ms)) if lifetime_ms else NO_EXPIRY
        kind = frame.UNICAST if to else frame.BUNDLE
        head = encode_header(header)
        if self.authenticators and random.random() < 0.9:
            head = with_tag(header, body, random.choice(self.authenticators))[1]
        return frame.encode_bundle(head, body, remaining_ms, random.choice((0, 3, 255)), kind)

    def large_record(self):
        """Return a record to be sent in fragments: one or two, the maximum number, or one more."""
        bundle = self.bundle()
        fragments = self.random.choice((1, 2, FRAGMENTS_MAX, FRAGMENTS_MAX + 1))
        return (bundle * (fragments * FRAGMENT_BYTES // len(bundle) + 1))[
            : fragments * FRAGMENT_BYTES
        ]

    def record(self):
        """Return a record of any kind except hello, some of them damaged, or one of the selected kind."""
        if self.only is not None:
            return self.bundle() if self.only is Header else encode_control(self.control(self.only))
        record = self.sound_record()
        return self.damaged(record) if self.random.random() < 0.2 else record

    def damaged(self, record):
        """Return the record with some bytes changed, removed or inserted, and a correct length."""
        random, body = self.random, bytearray(record[frame.RECORD_BYTES :])
        for _ in range(random.randrange(1, 4)):
            at = random.randrange(len(body) + 1)
            body[at : at + random.randrange(3)] = random.randbytes(random.randrange(4))
        return frame.encode_record(record[0], bytes(body))

    def sound_record(self):
        """Return a record of any kind except hello, with a correct form."""
        random = self.random
        drawn = random.random()
        if drawn < 0.35:
            return self.bundle()
        if drawn < 0.4:
            return frame.encode_record(
                random.randrange(256), random.randbytes(random.randrange(60))
            )
        if drawn < 0.45:
            return frame.encode_credit(abs(self.number()) % 2**64)
        if drawn < 0.5:
            return random.choice(split_record(self.large_record(), random.randrange(3)))
        try:
            return encode_control(self.control(random.choice(KINDS)))
        except OverflowError:  # msgpack cannot encode such a number
            return frame.encode_record(frame.DIGEST_REQUEST, b"")

    def frame(self):
        """Return a frame; one in ten has a flipped bit."""
        records = [self.record() for _ in range(self.random.randrange(1, 4))]
        data = bytearray(frame.encode_frame([r for r in records if len(r) < 60_000]))
        if self.only is None and self.random.random() < 0.1:
            data[self.random.randrange(len(data))] ^= 1 << self.random.randrange(8)
        return bytes(data)


class Driver:
    """Drives the mesh of device `a`. `budgets` has the bytes that each linked neighbour accepts in a turn."""

    def __init__(self, random, restored=None, authenticator=None):
        self.now_ns = NOW_NS
        self.mesh = Mesh(
            "a",
            random,
            now_ns=self.now_ns,
            wall_ms=1_700_000_000_000,
            restored=restored,
            authenticator=authenticator,
        )
        self.budgets = {}
        self.events = []
        self.sent = {}

    def link_up(self, peer, budget=1 << 20):
        self.budgets[peer] = budget
        self.mesh.link_up(peer, self.now_ns)

    def link_down(self, peer):
        if self.budgets.pop(peer, None) is not None:
            self.mesh.link_down(peer, self.now_ns)

    def receive(self, peer, data):
        self.mesh.receive(peer, data, self.now_ns)

    def receive_records(self, peer, *records):
        encoded = [r if isinstance(r, bytes) else encode_control(r) for r in records]
        self.receive(peer, frame.encode_frame(encoded))

    def turn(self):
        """End a turn. Returns whether it had any result."""
        mesh = self.mesh
        mesh.finish_bundles(self.now_ns)
        progressed = bool(mesh.take_changes())
        while mesh.events:
            event = mesh.events.popleft()
            self.events.append(event)
            progressed = True
            if isinstance(event, CloseLink):
                self.link_down(event.peer)
        for peer, budget in self.budgets.items():
            frames = mesh.frames_to_send(peer, budget, self.now_ns)
            self.sent[peer] = self.sent.get(peer, 0) + len(frames)
            progressed = progressed or bool(frames)
            for kind, body in chain.from_iterable(map(frame.decode_frame, frames)):
                if kind in _decoders:
                    decode_control(kind, body)
        return progressed

    def settle(self):
        """Run the timers that are due, without letting time pass. Each call must have a result."""
        self.turn()
        while self.mesh.next_timer() <= self.now_ns:
            self.mesh.handle_timer(self.now_ns)
            progressed = self.turn()
            assert progressed or self.mesh.next_timer() > self.now_ns, "busy loop"

    def wait(self, ms):
        """Let time pass, and run each timer when it is due."""
        end_ns = self.now_ns + int(ms * MS)
        while (due_ns := self.mesh.next_timer()) <= end_ns:
            self.now_ns = max(self.now_ns, due_ns)
            self.mesh.handle_timer(self.now_ns)
            self.settle()
        self.now_ns = end_ns
        self.settle()

    def take_events(self):
        taken, self.events = self.events, []
        return taken

    def violations(self):
        """Return the reasons of all protocol violations and closed links."""
        return [e.reason for e in self.events if isinstance(e, ProtocolViolation | CloseLink)]

    def delivered(self):
        """Return the payloads of all delivered messages."""
        return [m.payload for e in self.events if isinstance(e, DeliveryEvent) for m in e.messages]


_SCALARS = (int, float, str, bytes, bool, type(None), Enum, type)


def containers(root):
    """Yield (path, size) for every list, dict, set and queue that can be reached from an object."""
    seen, todo = set(), [(root, "mesh")]
    while todo:
        value, path = todo.pop()
        if isinstance(value, _SCALARS) or id(value) in seen or callable(value):
            continue
        seen.add(id(value))
        if isinstance(value, dict | OrderedDict):
            yield path, len(value)
            todo += [(item, f"{path}[]") for item in value.values()]
        elif isinstance(value, list | set | frozenset | deque | tuple):
            yield path, len(value)
            todo += [(item, f"{path}[]") for item in value]
        else:
            slots = [s for c in type(value).__mro__ for s in getattr(c, "__slots__", ())]
            names = [*slots, *getattr(value, "__dict__", ())]
            todo += [(getattr(value, n), f"{path}.{n}") for n in names if hasattr(value, n)]

"""`make fuzz`: coverage-guided fuzzing of the codec and of `mesh.receive`, with libFuzzer's options.

Each input is a sequence of (time step, kind, length, body). Records are put into valid frames, so that the fuzzer need
not guess checksums; kind 255 stands for a raw frame. A finding is an exception, or a mesh that requests turns endlessly
at the same moment; libFuzzer prints it and keeps the input in the working directory. The golden frames are the seed
corpus. The tool needs atheris, which has wheels for few platforms.

Each body also goes to both ends of a datagram channel: as it is, and encrypted with the right key. And it goes to the
reader of a link's deflated frames, as a whole frame and as one deflated run. Whatever the mesh sends must survive
deflation.
"""

import json
import sys
from contextlib import suppress
from pathlib import Path
from random import Random

import atheris

with atheris.instrument_imports(include=["flockmq_broker.mesh", "flockmq_broker.server.links"]):
    from flockmq_broker.mesh.dispatch.publish_options import Policy
    from flockmq_broker.mesh.limits import MS
    from flockmq_broker.mesh.state_machine import Mesh
    from flockmq_broker.mesh.wire import frame
    from flockmq_broker.mesh.wire.control import Hello, encode_control
    from flockmq_broker.mesh.wire.message import Message
    from flockmq_broker.mesh.wire.releases import RELEASE
    from flockmq_broker.mesh.wire.values import EncodedValues
    from flockmq_broker.server.links import deflation
    from flockmq_broker.services.datagrams.keys import SECRET_BYTES, make_channel

NOW_NS = 200 * MS
"""Soon after the golden TIMED record was sent, so that it has not expired."""
RAW = 255
SECRET = bytes(range(SECRET_BYTES))
ROUNDS_MAX = 64
GOLDEN = Path(__file__).parents[1] / "tests/data/frames"
HELLO = frame.encode_frame([encode_control(Hello(1, "b", 1, 0, 1, True, stamp=1, release=RELEASE))])


def turn(mesh: Mesh, now_ns: int) -> None:
    """Run turns as a driver does, until the mesh requests no more at this moment."""
    for _ in range(ROUNDS_MAX):
        mesh.finish_bundles(now_ns)
        mesh.take_changes()
        mesh.events.clear()
        for original in mesh.frames_to_send("b", 1 << 20, now_ns):
            sent = deflation.Deflater().deflate(original)
            if sent != original and deflation.Inflater().inflate(sent) != original:
                raise RuntimeError("deflation has changed a frame")
        if mesh.next_timer() > now_ns:
            return
        mesh.handle_timer(now_ns)
    raise RuntimeError("the mesh spins")


def inflate(inflater: deflation.Inflater, body: bytes) -> None:
    """Feed a body to a reader of deflated frames. It may refuse, and keeps its history even then."""
    one_run = bytes(4) + (0x8000 | len(body)).to_bytes(2) + body
    for data in (body, one_run):
        with suppress(frame.InvalidFrameError):
            if len(inflater.inflate(deflation.DEFLATED + data)) > deflation.INFLATED_BYTES_MAX:
                raise RuntimeError("a frame has inflated beyond the limit")


def one_input(data: bytes) -> None:
    """Feed one fuzzer input to a new mesh."""
    mesh = Mesh("a", Random(1), now_ns=NOW_NS, wall_ms=1_700_000_000_000)
    mesh.publish("t", b"x", NOW_NS, Policy(qos=1, retained=True))
    mesh.link_up("b", NOW_NS)
    mesh.receive("b", HELLO, NOW_NS)
    mesh.interests.add("j-1-1", "a/b", 1 << 62)
    sender, receiver = mesh.datagram_sender, mesh.datagram_receiver
    sender.add(make_channel("j-1-1", SECRET, is_origin=True), NOW_NS)
    receiver.add(make_channel("j-1-1", SECRET, is_origin=False))
    far_origin, far_receiver = (make_channel("a", SECRET, is_origin=each) for each in (True, False))
    now_ns, at, inflater = NOW_NS, 0, deflation.Inflater()
    while at + 4 <= len(data):
        step, kind, length = data[at], data[at + 1], int.from_bytes(data[at + 2 : at + 4], "big")
        body = data[at + 4 : at + 4 + length]
        at += 4 + length
        now_ns += step * 10 * MS
        if sender.receive(body, None, now_ns):
            raise RuntimeError("an unauthenticated datagram got an answer")
        if sender.receive(far_receiver.seal(body).data, None, now_ns):
            mesh.publish("a/b", b"x", now_ns, Policy(lifetime_ms=500))
        for datagram in (body, far_origin.seal(frame.encode_record(kind, body)).data):
            receiver.receive("j-1-1", datagram, None, now_ns)
        inflate(inflater, body)
        if kind == RAW:
            mesh.receive("b", body, now_ns)
        else:
            mesh.receive("b", frame.encode_frame([frame.encode_record(kind, body)]), now_ns)
        turn(mesh, now_ns)
    for _ in range(10):
        now_ns = max(now_ns, mesh.next_timer())
        turn(mesh, now_ns)


def seeds(corpus: Path) -> None:
    """Write the golden records as the seed corpus."""
    corpus.mkdir(parents=True, exist_ok=True)
    for path in GOLDEN.glob("*.json"):
        story = b""
        golden = json.loads(path.read_text())
        if "records" not in golden:
            continue  # hashes and envelopes
        for kind, body in frame.decode_frame(bytes.fromhex(golden["frame"])):
            story += bytes((1, kind)) + len(body).to_bytes(2, "big") + body[:65_535]
        (corpus / path.stem).write_bytes(story)
    for payload in b"x", b"x" * 300:  # the longer one is compressed
        record = EncodedValues(1, [Message(1, 0, 500, 0, "a/b", payload)]).record(NOW_NS)
        kind, body = frame.decode_record(record)
        story = bytes((1, kind)) + len(body).to_bytes(2, "big") + body
        (corpus / f"values-{len(payload)}").write_bytes(story)


def main() -> None:
    """Run libFuzzer; the last argument is the corpus."""
    seeds(Path(sys.argv[-1]))
    atheris.Setup(sys.argv, one_input)
    atheris.Fuzz()


if __name__ == "__main__":
    main()

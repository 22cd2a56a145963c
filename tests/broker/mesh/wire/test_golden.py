"""The wire format does not change, and docs/developers/protocol.md and its extensions describe it completely.

The decoder below was written from that specification alone. It uses nothing from `flockmq_broker.mesh`.
"""

import hmac
import json
import struct
from hashlib import blake2b, sha256
from zlib import crc32

import pytest
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.ciphers.aead import ChaCha20Poly1305
from cryptography.hazmat.primitives.serialization import load_der_public_key

from tests.support.paths import ROOT
from tools.golden import DIRECTORY, files

FRAMES = sorted(
    path.stem
    for path in DIRECTORY.glob("*.json")
    if path.stem not in {"datagrams", "dictionary", "hashes", "envelopes", "keys"}
)
FIELDS = {
    1: (
        "protocol",
        "device",
        "incarnation",
        "known",
        "clock",
        "heard",
        "unpacks",
        "stamp",
        "skips",
        "medium",
        "positions",
        "previews",
        "is_program",
        "former_lags_ms",
        "inflates",
        "release",
        "resumed",
        "knows_time",
    ),
    32: ("number", "root", "hops", "use", "awaited", "distance_ms", "detours", "clean_links"),
    2: ("stamp", "spent_bytes", "granted_bytes", "lags"),
    6: ("full", "settled", "more", "vector_hash", "retained_hash", "floor", "entries", "graves"),
    7: ("ranges", "hops"),
    8: ("floor", "sums", "lists"),
    9: ("entries", "properties", "left_ms"),
    10: ("floor", "unknown", "newer"),
    12: ("entries",),
    13: ("grafts", "prunes"),
    17: ("origin", "incarnation", "to", "number", "expired", "hops"),
    18: ("origin", "incarnation", "to", "number", "retry"),
    19: ("signers",),
    20: ("certificates",),
    21: ("values", "left_ms"),
    27: ("streams",),
    28: ("entries",),
    30: ("is_whole", "muted", "unmuted"),
    33: ("sums",),
    34: ("graves",),
    35: ("entries",),
}
"""By kind of record: its fields in order, with the names in the specification."""


class Reader:
    """Reads bytes from the front."""

    def __init__(self, data):
        self.data = data
        self.at = 0

    def take(self, count):
        taken = self.data[self.at : self.at + count]
        assert len(taken) == count
        self.at += count
        return taken

    def number(self, size):
        return int.from_bytes(self.take(size), "big")

    @property
    def left(self):
        return len(self.data) - self.at

    def msgpack(self):
        """Decode the next value. Only the types that the protocol uses are supported."""
        first = self.number(1)
        if first < 0x80:
            return first
        if first < 0xA0:
            assert first >= 0x90, "the protocol has no maps"
            return [self.msgpack() for _ in range(first & 15)]
        if first < 0xC0:
            return self.take(first & 31).decode()
        if 0xCC <= first <= 0xCF:
            return self.number(1 << (first - 0xCC))
        if first in {0xC2, 0xC3}:
            return first == 0xC3
        size = {0xC4: 1, 0xC5: 2, 0xC6: 4, 0xD9: 1, 0xDA: 2, 0xDB: 4, 0xDC: 2, 0xDD: 4}[first]
        count = self.number(size)
        if first >= 0xDC:
            return [self.msgpack() for _ in range(count)]
        return self.take(count).hex() if first <= 0xC6 else self.take(count).decode()


def read_frame(data):
    """Return the (kind, body) records of a frame."""
    reader = Reader(data)
    assert reader.number(1) == 1
    assert reader.number(4) == crc32(data[5:])
    records = []
    while reader.left:
        kind, length = reader.number(1), reader.number(4)
        records.append((kind, reader.take(length)))
    return records


def read_header(data):
    reader = Reader(data)
    flags, lane, messages, incarnation, sequence, clock, lifetime_ms, body_bytes = struct.unpack(
        ">BBHIQQII", reader.take(32)
    )
    origin = reader.take(reader.number(1)).decode()
    closes = [reader.number(4), reader.number(8)] if flags & 1 else None
    to = reader.take(reader.number(1)).decode() if flags & 4 else ""
    topics = [reader.number(8) for _ in range(reader.number(2))]
    tag_kind = reader.number(1)
    tag = reader.take(reader.number(2)).hex()
    assert not reader.left
    return {
        "origin": origin, "lane": lane, "incarnation": incarnation, "sequence": sequence,
        "messages": messages, "clock": clock, "lifetime_ms": lifetime_ms, "body_bytes": body_bytes,
        "closes": closes, "closes_lost": bool(flags & 2), "topics": topics, "tag_kind": tag_kind,
        "tag": tag, "to": to, "compressed": bool(flags & 8),
    }  # fmt: skip


def lz4_block(data, dictionary=b""):
    """Decompress an LZ4 block: literals alternate with copies of earlier output, which begins with the dictionary."""
    reader, output = Reader(data), bytearray(dictionary)

    def full_length(length):
        while length >= 15:
            more = reader.number(1)
            length += more
            if more < 255:
                break
        return length

    while True:
        token = reader.number(1)
        output += reader.take(full_length(token >> 4))
        if not reader.left:
            return bytes(output[len(dictionary) :])
        offset = int.from_bytes(reader.take(2), "little")
        for _ in range(full_length(token & 15) + 4):
            output.append(output[-offset])


def unpacked(body):
    """Return the body of the BUNDLE or UNICAST record that a PACKED record stands for."""
    reader = Reader(body)
    start, head = reader.take(5), reader.take(reader.number(2))
    behind = reader.number(1)
    dictionary = json.loads((DIRECTORY / "dictionary.json").read_text())["text"].encode() + head
    messages = lz4_block(reader.take(reader.left), dictionary)
    if behind:
        head = head[:-behind] + sha256(messages).digest() + head[-behind:]
    return start + len(head).to_bytes(2, "big") + head + messages


def read_record(kind, body):
    if kind == 29:
        inner, is_untimed, sent_ns = struct.unpack(">B?Q", body[-10:])
        timing = {"kind": kind, "inner": inner, "is_untimed": is_untimed, "sent_ns": sent_ns}
        return read_record(inner, body[:-10]) | timing
    if kind == 36:
        count = int.from_bytes(body[-2:], "big")
        at = -2 - 8 * count
        newest = list(struct.unpack(f">{count}Q", body[at:-2]))
        return read_record(4, body[:at]) | {"kind": kind, "newest": newest}
    reader = Reader(unpacked(body) if kind == 26 else body)
    if kind in {4, 16, 26}:
        remaining_ms, hops, head_bytes = reader.number(4), reader.number(1), reader.number(2)
        fields = {"remaining_ms": remaining_ms, "hops": hops} | read_header(reader.take(head_bytes))
        if fields["compressed"] and reader.left:
            length = reader.number(4)
            reader = Reader(lz4_block(reader.take(reader.left)))
            assert reader.left == length
        fields["body"] = reader.msgpack() if reader.left else []
        assert bool(remaining_ms) is bool(fields["body"])
    elif kind == 31:
        bundles, messages = struct.unpack(">Qq", reader.take(16))
        fields = {"bundles": bundles, "skipped_messages": messages}
        fields |= read_header(reader.take(reader.left))
    elif kind in {3, 14}:
        fields = {"number": reader.number(8)}
    elif kind in {5, 11, 25}:
        fields = {"bytes": reader.take(reader.left).hex()}
    else:
        fields = dict(zip(FIELDS[kind], reader.msgpack(), strict=True))
    assert not reader.left
    return {"kind": kind} | fields


@pytest.mark.parametrize("name", FRAMES)
def test_golden_frame_decodes_by_the_documented_format(name):
    golden = json.loads((DIRECTORY / f"{name}.json").read_text())
    records = read_frame(bytes.fromhex(golden["frame"]))
    assert [read_record(*record) for record in records] == golden["records"]


def test_parts_join_to_a_record():
    golden = json.loads((DIRECTORY / "part.json").read_text())
    parts = [body for _, body in read_frame(bytes.fromhex(golden["frame"]))]
    assert [struct.unpack(">IHH", part[:8]) for part in parts] == [(7, 0, 2), (7, 1, 2)]
    whole = b"".join(part[8:] for part in parts)
    assert (whole[0], len(whole)) == (3, 5 + int.from_bytes(whole[1:5], "big"))


@pytest.mark.parametrize("name", sorted(path.name for path in DIRECTORY.glob("*.json")))
def test_golden_files_are_unchanged(name):
    assert files()[name] == (DIRECTORY / name).read_text()


def test_every_record_kind_has_a_golden_frame():
    assert set(files()) == {path.name for path in DIRECTORY.glob("*.json")}
    kinds = {
        record["kind"]
        for name in FRAMES
        for record in json.loads((DIRECTORY / f"{name}.json").read_text())["records"]
    }
    assert kinds == {*FIELDS, 3, 4, 5, 11, 14, 16, 25, 26, 29, 31, 36}


def hash_of(text):
    return int.from_bytes(blake2b(text.encode(), digest_size=8).digest(), "big")


def test_hashes_match_the_documented_format():
    golden = json.loads((DIRECTORY / "hashes.json").read_text())
    topic, expected = golden["topic"]
    assert hash_of(topic) == expected
    (origin, lane, *numbers), expected = golden["digest_entry"]
    inc, seq, held_inc, held_seq = numbers
    assert hash_of(f"{origin}\0{lane}\0({inc}, {seq})\0({held_inc}, {held_seq})") == expected
    (topic, rank, clock, origin), expected = golden["mark"]
    assert hash_of(f"{topic}\0{rank}\0{clock}\0{origin}") == expected


def test_hub_envelopes_match_the_documented_format():
    golden = json.loads((DIRECTORY / "envelopes.json").read_text())
    key = bytes.fromhex(golden["key"])
    for name, receiver, head, body in (
        ("frame", "j-2-2", (1, 3, 77, 88, 1), b"frame"),
        ("announcement", "", (1, 5, 0, 0, 0), b""),
    ):
        text = struct.pack(">BBQQQ", *head) + body
        tag = hmac.digest(key, f"{receiver}\0j-1-1\0".encode() + text, "sha256")[:16]
        assert (text + tag).hex() == golden[name]


def test_datagrams_match_the_documented_format():
    golden = json.loads((DIRECTORY / "datagrams.json").read_text())
    secret = bytes.fromhex(golden["secret"])
    record = bytes.fromhex(json.loads((DIRECTORY / "timed.json").read_text())["frame"])[5:]
    values = struct.pack(">QIB", 123_456_789, 7, 0)
    values += (
        b"\x91\x96\xce\0\1\0\0\0\xcd\1\xf4\0\xa3a/b\xc4\1x"  # [[1 << 16, 0, 500, 0, "a/b", b"x"]]
    )
    for name, key, number, plain in (
        ("wish", secret[36:], 1, struct.pack(">QBQ", 123_456_789, 0, hash_of("a/b"))),
        ("answer", secret[4:36], 1, b""),
        ("value", secret[4:36], 2, record),
        ("values", secret[4:36], 3, struct.pack(">BI", 37, len(values)) + values),
    ):
        nonce = secret[:4] + number.to_bytes(8, "big")
        assert (nonce + ChaCha20Poly1305(key).encrypt(nonce, plain, None)).hex() == golden[name]


def tag_parts(name):
    """Return the parts of a golden bundle: the header bytes before `tag_kind`, the kind, the tag, and the body."""
    golden = json.loads((DIRECTORY / f"{name}.json").read_text())
    ((_, body),) = read_frame(bytes.fromhex(golden["frame"]))
    head = body[7 : 7 + int.from_bytes(body[5:7], "big")]
    tag = bytes.fromhex(golden["records"][0]["tag"])
    return head[: -len(tag) - 3], golden["records"][0]["tag_kind"], tag, body[7 + len(head) :]


@pytest.mark.parametrize("name", ["bundle-mac", "bundle-mac-expired"])
def test_mac_tags_match_the_documented_format(name):
    key = bytes.fromhex(json.loads((DIRECTORY / "keys.json").read_text())["fleet_key"])
    covered, kind, tag, body = tag_parts(name)
    assert (kind, len(tag), tag[:4]) == (1, 52, (9).to_bytes(4, "big"))
    assert not body or tag[4:36] == sha256(body).digest()
    assert tag[36:] == hmac.digest(key, covered + b"\1" + tag[:36], "sha256")[:16]


def test_signatures_match_the_documented_format():
    spki = bytes.fromhex(json.loads((DIRECTORY / "keys.json").read_text())["public_key"])
    covered, kind, tag, body = tag_parts("bundle-signed")
    assert kind == 2
    assert int.from_bytes(tag[:8], "big") == int.from_bytes(sha256(spki).digest()[:8], "big") >> 1
    assert tag[8:40] == sha256(body).digest()
    fields = b"flockmq bundle 1\0\2" + covered + tag[:40]
    load_der_public_key(spki).verify(tag[40:], fields, ec.ECDSA(hashes.SHA256()))


def test_every_field_is_documented():
    pages = [ROOT / "docs/developers/protocol.md", *ROOT.glob("docs/developers/protocol/*.md")]
    text = "".join(page.read_text() for page in pages)
    for fields in FIELDS.values():
        for field in fields:
            assert f"`{field}`" in text

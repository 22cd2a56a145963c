"""Digests of a file and its chunks: chunk sizes, and contradictory values."""

import hashlib
from random import Random

import msgspec
import pytest

from flockmq_agent.contract.errors import ModelMissing
from flockmq_agent.models.file_digests import FileDigests, digests_of, read_model
from flockmq_agent.models.limits import (
    CHUNK_BYTES_MAX,
    CHUNK_BYTES_MIN,
    CHUNKS_MAX,
    MODEL_BYTES_MAX,
)


@pytest.mark.parametrize(
    "size_bytes", [1, CHUNK_BYTES_MIN - 1, CHUNK_BYTES_MIN, CHUNK_BYTES_MIN + 1, 300_000]
)
def test_chunks_cover_the_file_and_match_their_digests(size_bytes):
    data = Random(1).randbytes(size_bytes)
    content = digests_of(data)
    assert content.sha256 == hashlib.sha256(data).hexdigest()
    pieces = []
    for index, digest in enumerate(content.digests()):
        begin, length = content.span(index)
        pieces.append(data[begin : begin + length])
        assert hashlib.sha256(pieces[-1]).digest() == digest
    assert b"".join(pieces) == data
    assert len(pieces) == content.count


@pytest.mark.slow
@pytest.mark.parametrize(
    "size_bytes", [CHUNKS_MAX * CHUNK_BYTES_MIN, CHUNKS_MAX * CHUNK_BYTES_MIN + 1, MODEL_BYTES_MAX]
)
def test_large_file_has_larger_chunks_and_three_fit_in_a_manifest(size_bytes):
    content = digests_of(bytes(size_bytes))
    assert content.count <= CHUNKS_MAX
    assert content.chunk_bytes <= CHUNK_BYTES_MAX
    assert 3 * len(msgspec.json.encode(content)) < 60_000


@pytest.mark.parametrize("size_bytes", [0, MODEL_BYTES_MAX + 1])
def test_empty_or_oversized_file_is_rejected(size_bytes):
    with pytest.raises(ValueError, match="a model must have 1 to"):
        digests_of(bytes(size_bytes))


def test_content_survives_encoding():
    content = digests_of(Random(2).randbytes(100_000))
    assert msgspec.json.decode(msgspec.json.encode(content), type=FileDigests) == content


@pytest.mark.parametrize(
    "change",
    [
        {"sha256": "0" * 63},
        {"sha256": "G" * 64},
        {"size_bytes": 0},
        {"size_bytes": MODEL_BYTES_MAX + 1},
        {"size_bytes": 100_000 + CHUNK_BYTES_MIN},
        {"chunk_bytes": 0},
        {"chunk_bytes": 1},
        {"chunk_bytes": CHUNK_BYTES_MAX + 1},
        {"chunks": ""},
        {"chunks": "?" * 172},
        {"chunks": "A" * 200_000},
    ],
    ids=str,
)
def test_contradictory_content_is_rejected(change):
    fields = msgspec.to_builtins(digests_of(Random(2).randbytes(100_000))) | change
    with pytest.raises(msgspec.ValidationError):
        msgspec.json.decode(msgspec.json.encode(fields), type=FileDigests)


def test_too_many_chunks_are_rejected_before_hashing(monkeypatch):
    monkeypatch.setattr(hashlib, "sha256", lambda *_: pytest.fail("a digest was taken"))
    with pytest.raises(ValueError, match="the limit is"):
        digests_of(bytes(CHUNKS_MAX + 1), 1)


def test_oversized_file_is_not_read_completely(tmp_path):
    path = tmp_path / "film.tflite"
    with path.open("wb") as file:
        file.truncate(MODEL_BYTES_MAX + 1)
    with pytest.raises(ModelMissing, match=r"film\.tflite is larger than 64 MiB"):
        read_model(path)
    with pytest.raises(ModelMissing, match=r"nothing cannot be read: No such file"):
        read_model(tmp_path / "nothing")

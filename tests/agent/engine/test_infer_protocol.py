"""Messages and shared memory between a device and its worker."""

import os
from pathlib import Path

import numpy as np
import pytest

from flockmq_agent.core.interfaces.backend import TensorInfo
from flockmq_agent.engine.tensors.shared_arrays import SharedArrays, is_text_valid
from flockmq_agent.engine.worker import protocol as wire
from flockmq_agent.engine.worker.protocol import LoadedModel, Verb, WorkerMessage

SMALL = TensorInfo((1, 3), "int8", 0.5, -3)
LARGE = TensorInfo((2, 5), "float32")


def test_message_survives_encoding():
    message = WorkerMessage(Verb.DONE, 2**32 - 1, 2**64 - 1, "größer".encode())
    assert WorkerMessage.unpack(message.pack()) == message
    assert message.text == "größer"


@pytest.mark.parametrize("packet", [b"\x01", bytes(15), bytes(16), b"\xff" + bytes(15)])
def test_malformed_message_is_rejected(packet):
    with pytest.raises(ValueError):
        WorkerMessage.unpack(packet)


def test_long_tail_is_truncated_to_the_packet_size():
    packet = WorkerMessage(Verb.REJECTED, 1, 0, b"x" * 5000).pack()
    assert len(packet) == wire.MESSAGE_BYTES_MAX


def test_descriptions_survive_encoding():
    named = SMALL._replace(name="größe", open=(0, 1), labels=("a", "b"))
    for model in (
        LoadedModel("runs", True, (SMALL,), (LARGE,)),
        LoadedModel("runs", False, (SMALL, LARGE), (named,)),
    ):
        assert wire.unpack_loaded(wire.pack_loaded(model)) == model


def test_description_with_long_labels_is_sent_without_them():
    many = LARGE._replace(labels=tuple(map(str, range(100_000))))
    model = LoadedModel("runs", False, (SMALL,), (many,))
    packed = wire.pack_loaded(model)
    assert len(packed) < wire.DESCRIPTION_BYTES_MAX
    assert wire.unpack_loaded(packed) == model._replace(outputs=(LARGE,))


GOOD = '[[1], "float32", 0, 0, "x", [], []]'


@pytest.mark.parametrize(
    "packed",
    [
        "", "5", "[]", "[" * 1_000, '["runs"]', '["runs", true, 1, 2]', '["runs", true, [], []]',
        f'["runs", true, [{GOOD}, {GOOD}], [{GOOD}]]',
        f'["runs", true, [{GOOD}], [{GOOD}], [{GOOD}]]',
        *(
            f'["runs", true, [{bad}], [{GOOD}]]'
            for bad in (
                '[[1], "float32"]',
                '[1, "float32", 0, 0, "x", [], []]',
                '[[1], 5, 0, 0, "x", [], []]',
                '[[1], "float32", "0", 0, "x", [], []]',
                '[[1], "float32", 0, 0, 7, [], []]',
                '[[1], "float32", 0, 0, "x", ["0"], []]',
                '[[1], "float32", 0, 0, "x", [], [1]]',
                '[[-1, -1], "float32", 0, 0, "x", [], []]',
                '[["1"], "float32", 0, 0, "x", [], []]',
                '[[1.5], "float32", 0, 0, "x", [], []]',
                '[[4294967296, 4294967296], "float32", 0, 0, "x", [], []]',
            )
        ),
    ],
    ids=range(20),
)  # fmt: skip
def test_malformed_description_is_rejected(packed):
    with pytest.raises(ValueError):
        wire.unpack_loaded(packed.encode())


TWO = np.arange(6, dtype=np.float32).reshape(2, 3), np.array([["a", "größer"]])


def test_arrays_follow_each_other_in_the_shared_memory():
    with wire.nameless_file() as memory:
        ours, theirs = (SharedArrays(memory.fileno(), 100) for _ in range(2))
        place = ours.write(TWO)
        arrays, end = theirs.read(place.header_bytes)
        assert end == place.end
        reply = theirs.write([arrays[0] * 2, np.zeros((0, 4))], end)
        (doubled, empty), _ = ours.read(reply.header_bytes, end)
        assert doubled.tolist() == (TWO[0] * 2).tolist()
        assert empty.shape == (0, 4)
        for array, wanted in zip(ours.read(place.header_bytes)[0], TWO, strict=True):
            assert array.dtype == wanted.dtype
            assert array.tolist() == wanted.tolist()
        with pytest.raises(ValueError, match="120 bytes; the limit is 100"):
            ours.write([np.zeros(15)])


@pytest.mark.parametrize(
    "forms",
    [
        "", "{", "5", "[5]", '[["<f4"]]', '[["|O", [1]]]', '[["<f4,<f4", [1]]]', '[["<f4", [-1]]]',
        '[["<f4", [1.5]]]', '[["<f4", [1000000]]]', '[["<U99999999", [1]]]', '[["<f4", 1]]', "[[4, [1]]]",
        '[["<f4", [4294967296, 4294967296]]]',
    ],
    ids=range(14),
)  # fmt: skip
def test_malformed_forms_are_rejected(forms):
    with wire.nameless_file() as memory:
        memory.write(forms.encode())
        with pytest.raises(ValueError):
            SharedArrays(memory.fileno(), 1000).read(len(forms))


def test_arrays_outside_the_memory_are_rejected():
    with wire.nameless_file() as memory:
        memory.write(forms := b'[["<f4", [100]]]')
        with pytest.raises(ValueError):
            SharedArrays(memory.fileno(), 1000).read(len(forms))


def test_text_with_characters_that_do_not_exist_is_recognised():
    assert is_text_valid(np.array(["größer", ""]))
    for code in (0xD800, 0x110000):
        assert not is_text_valid(np.array([code], np.uint32).view("<U1"))


def test_tensors_outside_the_shared_memory_are_rejected():
    with wire.nameless_file() as memory:
        wire.reserve(memory.fileno(), SMALL, SMALL)
        with pytest.raises(ValueError):
            wire.map_tensors(memory.fileno(), LARGE, LARGE)


def test_both_sides_share_the_memory_and_old_mappings_stay_valid():
    with wire.nameless_file() as memory:
        wire.reserve(memory.fileno(), SMALL, SMALL)
        ours, _ = wire.map_tensors(memory.fileno(), SMALL, SMALL)
        wire.reserve(memory.fileno(), SMALL, LARGE)
        model_input, model_output = wire.map_tensors(memory.fileno(), SMALL, LARGE)
        theirs, their_output = wire.map_tensors(memory.fileno(), SMALL, LARGE)
        ours[...] = [[1, 2, 3]]
        model_output[...] = 7
        np.testing.assert_array_equal(theirs, [[1, 2, 3]])
        np.testing.assert_array_equal(model_input, [[1, 2, 3]])
        np.testing.assert_array_equal(their_output, np.full((2, 5), 7))
        assert os.fstat(memory.fileno()).st_nlink == 0


def test_shared_memory_does_not_use_dev_shm():
    """A container's /dev/shm has 64 MiB, which is too little for two versions of a model of 32 MiB."""
    with wire.nameless_file() as memory:
        where = Path(f"/proc/self/fd/{memory.fileno()}").readlink()
        assert str(where).startswith("/memfd:")
        memory.write(b"12345")
        assert os.pread(memory.fileno(), 9, 0) == b"12345"


def test_memory_is_reserved_and_never_shrinks():
    with wire.nameless_file() as memory:
        wire.reserve(memory.fileno(), LARGE, LARGE)
        size = os.fstat(memory.fileno()).st_size
        assert os.fstat(memory.fileno()).st_blocks > 0
        wire.reserve(memory.fileno(), SMALL, SMALL)
        assert os.fstat(memory.fileno()).st_size == size


def test_mapped_memory_cannot_be_truncated():
    """Other processes would crash at their next access."""
    with wire.nameless_file() as memory:
        wire.reserve(memory.fileno(), LARGE, LARGE)
        model_input, _ = wire.map_tensors(memory.fileno(), LARGE, LARGE)
        with pytest.raises(PermissionError):
            os.ftruncate(memory.fileno(), 0)
        model_input[...] = 1

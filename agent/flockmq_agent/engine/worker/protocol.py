"""IPC protocol between the device, its workers and the fork server, and the layout of the shared memory.

Each message is one packet on a SOCK_SEQPACKET pair: a fixed header of 16 bytes, and an optional tail of at most 1 KiB.
A reply repeats the number of its request. A worker handles one request at a time.

    device -> worker                                worker -> device
                                                    READY        tail: the runtime's name
                                                    UNAVAILABLE  tail: the reason; the worker then exits
    LOAD    value: size of the model, whose         LOADED       value: size of the model's description,
            file is attached (SCM_RIGHTS);                       which is in the shared memory
            tail: its kind                          REJECTED     tail: the reason; the old model stays
                                                    NO_ROOM      like REJECTED, but for lack of memory
    INVOKE  input is in the shared memory;          DONE         value: ns; output is in the shared memory;
            value: 0, or size of the array header                tail: size of the array header, if the request had one
                                                    FAILED       tail: the reason
                                                    REFUSED      like FAILED, but the input is at fault
    BEGIN   like INVOKE with an array header, for the first input of a stream
    STEP    the same, from the state that the last BEGIN or STEP has left
    PEEK    like STEP, but that state stays

In the file of LOAD, the model may be followed by the arguments of `bind` as JSON.

The device has a separate socket for the fork server (`fork_server/main.py`). On that socket several requests may be
pending, and the number of a FORK request identifies the worker from then on.

    device -> fork server                           fork server -> device
                                                    READY        all imports are done
    FORK    tail: settings; the worker's socket,    FORKED       value: process id; a pidfd is attached
            the shared memory and standard error    FAILED       tail: the reason
            are attached                            ENDED        value: the status from waitpid

There is no stop message: workers and the fork server exit when their socket closes, however the device ended.

The shared memory is an anonymous file (memfd). For a single-tensor model, the input is at its start, followed by the
output, both float32; an image's pixels are bytes, and leave most of the input area unused. When the worker loads the
model, it enlarges the file and reserves its pages, so a lack of memory causes NO_ROOM and not SIGBUS at a later write.
For other models, and for batches, the memory holds an array header and the arrays instead (shared_arrays.py).

Both the device and the worker import this module, so it imports little.
"""

from __future__ import annotations

import enum
import json
import mmap
import os
import struct
from typing import Any, BinaryIO, Final, NamedTuple

import numpy as np
import numpy.typing as npt

from flockmq_agent.core.interfaces.backend import FloatArray, StateKind, TensorInfo
from flockmq_broker.api.runtime import open_memory_file

HEAD: Final = struct.Struct("<B3xIQ")
TAIL_BYTES_MAX: Final = 1024
TENSOR_BYTES_MAX: Final = 1 << 48
"""Sanity limit, larger than any machine's memory. The worker enforces a tighter limit, unless it is compromised."""
DESCRIPTION_BYTES_MAX: Final = 256 * 1024
"""Maximum size of a model description. 64 inputs and outputs with long names need 50 KB, and 1,000 class names 20 KB.
"""
MESSAGE_BYTES_MAX: Final = HEAD.size + TAIL_BYTES_MAX
ALIGNMENT_BYTES: Final = 64  # a cache line


class Verb(enum.IntEnum):
    """The type of a request or reply between the device and a worker or the fork server."""

    LOAD = 1
    INVOKE = 2
    FORK = 3
    BEGIN = 4
    STEP = 5
    PEEK = 6
    READY = 16
    UNAVAILABLE = 17
    LOADED = 18
    REJECTED = 19
    DONE = 20
    FAILED = 21
    FORKED = 22
    ENDED = 23
    NO_ROOM = 24
    REFUSED = 25


VERBS: Final = {verb.value: verb for verb in Verb}
"""Maps a message's type number to its `Verb`. Calling `Verb(...)` would cost each inference 10 us (measured)."""


class WorkerMessage(NamedTuple):
    """A request or reply between the device and a worker or the fork server."""

    verb: Verb
    number: int = 0
    value: int = 0
    tail: bytes = b""

    def pack(self) -> bytes:
        """Encode the message as a packet. An overlong tail is truncated."""
        return HEAD.pack(self.verb, self.number, self.value) + self.tail[:TAIL_BYTES_MAX]

    @classmethod
    def unpack(cls, packet: bytes) -> WorkerMessage:
        """Decode a packet. Raises ValueError."""
        if len(packet) < HEAD.size:
            raise ValueError(f"a message of {len(packet)} bytes")
        raw, number, value = HEAD.unpack_from(packet)
        verb = VERBS.get(raw)
        if verb is None:
            raise ValueError(f"a message of unknown type {raw}")
        return cls(verb, number, value, packet[HEAD.size :])

    @property
    def text(self) -> str:
        """The tail as text."""
        return self.tail.decode("utf-8", "replace")


class LoadedModel(NamedTuple):
    """A worker's description of the model that it has loaded."""

    runtime: str
    is_single_tensor: bool
    inputs: tuple[TensorInfo, ...]
    outputs: tuple[TensorInfo, ...]
    state: StateKind = StateKind.NONE


def pack_loaded(model: LoadedModel) -> bytes:
    """Encode a model's description. Labels are left out if they are too long."""
    packed = json.dumps(model).encode()
    if len(packed) > DESCRIPTION_BYTES_MAX:
        outputs = tuple(tensor._replace(labels=()) for tensor in model.outputs)
        packed = json.dumps(model._replace(outputs=outputs)).encode()
    return packed


def unpack_loaded(packed: bytes) -> LoadedModel:
    """Decode a model's description, which is untrusted: the model may control the worker. Raises ValueError."""
    try:
        runtime, is_single_tensor, *tensors, state = json.loads(packed)
        inputs, outputs = (tuple(map(_read_tensor, side)) for side in tensors)
    except (TypeError, RecursionError) as problem:
        raise ValueError(str(problem)) from None
    if not inputs or not outputs or (is_single_tensor and len(inputs) + len(outputs) != 2):
        raise ValueError(f"{len(inputs)} inputs and {len(outputs)} outputs")
    return LoadedModel(str(runtime), bool(is_single_tensor), inputs, outputs, StateKind(state))


def _read_tensor(raw: Any) -> TensorInfo:
    """Decode a tensor. Raises ValueError, TypeError."""
    shape, dtype, scale, zero_point, name, free, labels, categories, graph_name = raw[:9]
    tensor = TensorInfo(
        tuple(shape),
        dtype,
        scale,
        zero_point,
        name,
        tuple(free),
        tuple(labels),
        tuple(categories),
        graph_name,
        is_unscaled=bool(TensorInfo(*raw).is_unscaled),
    )
    whole = all(isinstance(size, int) and size > 0 for size in shape)
    typed = all(isinstance(text, str) for text in (dtype, name, graph_name, *labels))
    numbers = all(isinstance(number, int | float) for number in (scale, zero_point, *free))
    typed &= all(
        category is None or isinstance(category, str | int | float) for category in categories
    )
    if not (whole and typed and numbers) or tensor.float_bytes > TENSOR_BYTES_MAX:
        raise ValueError(f"an invalid tensor: {raw!r:.40}")
    return tensor


def nameless_file() -> BinaryIO:
    """Create an empty anonymous file in memory (memfd), which disappears with its last descriptor.

    The file is sealed against shrinking. Otherwise a malicious model that controls its worker could truncate the file,
    and so kill the device with SIGBUS at its next access.

    /dev/shm is not used, because it has 64 MiB in most containers: two versions of 32 MiB each would not fit.
    """
    return os.fdopen(open_memory_file("flockmq"), "w+b", buffering=0)


def reserve(descriptor: int, model_input: TensorInfo, model_output: TensorInfo) -> None:
    """Enlarge the shared memory if necessary. Raises OSError if memory runs out.

    The content and existing mappings stay valid.
    """
    os.posix_fallocate(descriptor, 0, sum(_layout(model_input, model_output)))


def map_tensors(
    descriptor: int,
    model_input: TensorInfo,
    model_output: TensorInfo,
) -> tuple[FloatArray, FloatArray]:
    """Map the shared input and output as writable arrays of float32.

    The memory must already be reserved. It is unmapped when the last array is freed. Raises OSError, and ValueError if
    the tensors extend beyond the memory.
    """
    output_offset, output_bytes = _layout(model_input, model_output)
    memory = mmap.mmap(descriptor, output_offset + output_bytes)
    return (
        np.ndarray(model_input.shape, np.float32, memory),
        np.ndarray(model_output.shape, np.float32, memory, output_offset),
    )


def as_pixels(mapped_input: FloatArray) -> npt.NDArray[np.uint8]:
    """Return the start of the shared input as uint8 pixels, for a request whose text is a `Pixels` in JSON."""
    return np.ndarray(mapped_input.shape, np.uint8, mapped_input.data)


def _layout(model_input: TensorInfo, model_output: TensorInfo) -> tuple[int, int]:
    """Return the start and the size of the output, in bytes."""
    lines = -(-model_input.float_bytes // ALIGNMENT_BYTES)
    return lines * ALIGNMENT_BYTES, model_output.float_bytes

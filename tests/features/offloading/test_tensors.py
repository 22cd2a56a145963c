"""Tensors travel unchanged: float32 to the bit, and integers of a quantised model without a further error."""

import numpy as np
import pytest

from flockmq.features.offloading.wire.messages import InferenceAnswer, InferenceRequest
from flockmq.features.offloading.wire.tensors import (
    InvalidTensorError,
    WireTensorInfo,
    join,
    pack,
    split,
    unpack,
)

INT8 = WireTensorInfo((2, 3), "int8", 0.25, -3)


def test_float_tensor_is_the_same_to_the_bit():
    values = np.random.default_rng(1).standard_normal((3, 4, 5)).astype(np.float32)
    form = WireTensorInfo(values.shape)
    assert (unpack(pack(values, form), form) == values).all()


@pytest.mark.parametrize("form", [INT8, WireTensorInfo((2, 3), "uint8", 0.007843, 128)])
def test_integers_survive_any_number_of_conversions(form):
    integers = np.arange(6, dtype=form.dtype).reshape(form.shape) * 40
    values = unpack(integers.tobytes(), form)
    for _ in range(3):
        data = pack(values, form)
        assert data == integers.tobytes()
        values = unpack(data, form)


def test_values_out_of_range_saturate():
    assert pack(np.full((2, 3), 1e9, np.float32), INT8) == b"\x7f" * 6


@pytest.mark.parametrize(
    ("data", "form"),
    [
        (b"12345", INT8),
        (bytes(24), INT8),
        (np.float32([1, np.nan]).tobytes(), WireTensorInfo((2,))),
        (np.float32([1, np.inf]).tobytes(), WireTensorInfo((2,))),
    ],
)
def test_bytes_that_do_not_fit_or_are_not_finite_are_refused(data, form):
    with pytest.raises(InvalidTensorError):
        unpack(data, form)


def test_body_holds_description_and_tensor():
    request = InferenceRequest(tensor=INT8, left_ms=50.0, model="detector")
    assert split(join(request, b"abcdef"), InferenceRequest) == (request, b"abcdef")


@pytest.mark.parametrize(
    "body",
    [
        b"",
        b"\xff\xff\xff\xff{}",
        b"\x02\x00\x00\x00{]",
        b"\x02\x00\x00\x00{}",
        join(InferenceAnswer()),
        join(InferenceRequest(tensor=WireTensorInfo((1 << 40,)), left_ms=1.0)),
        join(InferenceRequest(tensor=INT8, left_ms=-1.0)),
        join(InferenceRequest(tensor=INT8, left_ms=1.0, stages=("no digest",))),
        join(InferenceRequest(tensor=INT8, left_ms=1.0, stages=("0" * 64,) * 9)),
    ],
)
def test_unreadable_description_is_refused(body):
    with pytest.raises(InvalidTensorError):
        split(body, InferenceRequest)

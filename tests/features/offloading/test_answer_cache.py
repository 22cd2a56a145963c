"""Answers are kept within a bound, and not at all where inputs do not repeat."""

import numpy as np

from flockmq.features.offloading.limits import CACHE_BYTES_MAX, CACHE_REST, CACHE_TRIAL
from flockmq.features.offloading.serving.answer_cache import AnswerCache
from flockmq.features.offloading.wire.tensors import PackedTensor, WireTensorInfo

FORM = WireTensorInfo((1,))


def ask(cache, data, answer=b"answer"):
    key = cache.key(PackedTensor(FORM, data))
    found = cache.get(key) if key else None
    if found is None:
        cache.put(key, answer)
    return found


def test_repeated_inputs_are_answered_from_the_cache():
    cache = AnswerCache()
    for number in range(3 * CACHE_TRIAL):
        found = ask(cache, bytes([number % 10]))
        assert (found == b"answer") == (number >= 10)
    assert cache.on


def test_oldest_answers_go_beyond_the_limit():
    cache = AnswerCache()
    large = bytes(CACHE_BYTES_MAX // 4)
    for number in range(5):
        ask(cache, bytes([number]), large)
    assert ask(cache, b"\4") == large
    assert ask(cache, b"\0") is None


def test_cache_turns_off_where_nothing_repeats_and_tries_again():
    cache = AnswerCache()
    for number in range(CACHE_TRIAL + 1):
        assert ask(cache, number.to_bytes(4)) is None
    assert not cache.on
    assert ask(cache, bytes(4)) is None
    for _ in range(CACHE_REST + 1):
        ask(cache, b"same")
    assert cache.on
    assert ask(cache, b"same") == b"answer"


def test_nothing_is_packed_while_the_cache_is_off():
    cache = AnswerCache()
    for number in range(CACHE_TRIAL + 1):
        ask(cache, number.to_bytes(4))
    tensor = PackedTensor(FORM, values=np.zeros(1, np.float32))
    assert cache.key(tensor) == b""
    assert tensor._data is None


def test_answers_to_others_are_not_used():
    """A caller could test what they asked: an earlier answer comes sooner."""
    cache = AnswerCache()
    tensor = PackedTensor(FORM, values=np.zeros(1, np.float32))
    cache.put(cache.key(tensor, "lot-1"), b"answer")
    assert cache.get(cache.key(tensor, "lot-2")) is None
    assert cache.get(cache.key(tensor, "lot-1")) == b"answer"

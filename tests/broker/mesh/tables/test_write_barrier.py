"""What the write barrier holds back, and when it is full."""

from types import SimpleNamespace

from flockmq_broker.mesh.tables.write_barrier import HELD_BYTES_MAX, WriteBarrier


def test_barrier_fills_with_messages_until_a_write_ends():
    barrier, fullness = WriteBarrier(), []
    for written in 0, 0, 1:
        barrier.move(3, written)
        barrier.count(HELD_BYTES_MAX // 2)
        fullness.append(barrier.is_full(0, 0))
    assert fullness == [False, True, False]
    assert barrier.is_full(HELD_BYTES_MAX // 100, 0)
    assert barrier.is_full(0, HELD_BYTES_MAX + 1)


def test_written_turn_frees_only_its_own_bundles_and_topics():
    def held():
        headers = [SimpleNamespace(to="", stream=("a", 5), position=(1, n)) for n in (1, 2, 3)]
        return [*map(barrier.holds_bundle, headers)], [*barrier.topics], [*barrier.rule_topics]

    barrier = WriteBarrier()
    barrier.bundles = {(1, ("a", 5)): (1, 2), (2, ("a", 5)): (1, 3), (2, ("a", 3)): (1, 1)}
    barrier.topics, barrier.rule_topics = {"x": 1, "y": 2}, {"x": 2, "y": 1}
    assert held() == ([False, True, True], ["x", "y"], ["x", "y"])
    assert [barrier.move(3, 1) for _ in range(2)] == [True, False]
    assert held() == ([False, False, True], ["y"], ["x"])

"""A full dictionary loses the entry that was stored longest ago."""

from flockmq_broker.base.bounded_dicts import store_newest


def test_storing_a_key_again_saves_it_from_eviction():
    table = {}
    for value, key in enumerate("abac"):
        store_newest(table, key, value, 2)
    assert list(table.items()) == [("a", 2), ("c", 3)]

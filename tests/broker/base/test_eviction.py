"""Who keeps a place in a table with a limit."""

from random import Random

from flockmq_broker.base.eviction import (
    PROTECTION_MAX_NS,
    EvictionPolicy,
    describe_common_prefix,
    stays_until,
)

MINUTE = 60_000_000_000


def test_strangers_make_room_for_each_other_and_not_for_what_is_used():
    table = EvictionPolicy(3)
    gone = []
    for minute in range(0, 100, 2):
        table.use("thermometer", minute * MINUTE)
        table.use("door", minute * MINUTE)
        gone.append(table.use(f"phone-{minute}", (minute + 1) * MINUTE))
    assert gone == [None, *(f"phone-{minute}" for minute in range(0, 98, 2))]
    assert set(table) == {"thermometer", "door", "phone-98"}


def test_new_entry_finds_a_place_in_a_table_full_of_what_is_used_no_more():
    table = EvictionPolicy(2)
    for minute in range(10):
        table.use("old-1", minute * MINUTE)
        table.use("old-2", minute * MINUTE + 1)
    assert table.use("new", 60 * MINUTE) == "old-1"
    assert table.use("other", 61 * MINUTE) == "old-2"
    assert set(table) == {"new", "other"}


def test_entry_stays_as_long_as_it_was_used_and_not_for_ever():
    table = EvictionPolicy(2)
    table.use("seldom", 0)
    table.use("seldom", 50 * PROTECTION_MAX_NS)
    table.use("a", 50 * PROTECTION_MAX_NS + 1)
    assert table.use("b", 50 * PROTECTION_MAX_NS + 2) == "a"
    table.use("b", 52 * PROTECTION_MAX_NS)
    assert table.use("c", 52 * PROTECTION_MAX_NS) == "seldom"


def test_removed_entry_frees_its_place():
    table = EvictionPolicy(1)
    table.use("a", 0)
    table.remove("a")
    table.remove("a")
    assert (table.use("b", 1), list(table), "a" in table, len(table)) == (None, ["b"], False, 1)


def test_order_is_right_whatever_is_used_and_removed():
    random, table, used = Random(7), EvictionPolicy(20), {}
    for now in range(1, 5_000):
        name = f"n{random.randrange(60)}"
        if random.random() < 0.1:
            table.remove(name)
            used.pop(name, None)
            continue
        gone = table.use(name, now)
        if gone is not None:
            least = min(stays_until(*each) for each in used.values())
            assert stays_until(*used.pop(gone)) == least
        used[name] = (used.get(name, (now, now))[0], now)
        assert set(table) == used.keys()


def test_crowd_is_named_by_what_most_have_in_common():
    phones = [f"home/ble/{number:04x}" for number in range(0, 60_000, 999)]
    assert describe_common_prefix(["a", "home/door", *phones, "zoo"]) == "most begin with home/ble/"
    assert describe_common_prefix("abcdefgh") == "such as c"
    assert describe_common_prefix(["one"]) == "most begin with one"
    assert describe_common_prefix([]) == ""

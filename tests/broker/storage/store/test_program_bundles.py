"""The store keeps the bundles of programs until they are released, within its limits."""

import pytest

from flockmq_broker.mesh.events import MeshChanges, ProgramBundle
from flockmq_broker.mesh.wire.bundle import Header, encode_header
from flockmq_broker.mesh.wire.skip import Skip
from flockmq_broker.storage.store.tables import programs
from tests.broker.storage.store.state import boot, commit

LANE = 5


def bundle(sequence, origin="p", incarnation=1, expires=0):
    return ProgramBundle(origin, LANE, incarnation, sequence, b"h", bytes(99), expires)


@pytest.fixture(params=["one checkpoint", "a checkpoint each"])
def restored_after(request, tmp_path):
    def restored(*turns):
        groups = [turns] if request.param == "one checkpoint" else [[turn] for turn in turns]
        for group in groups:
            commit(tmp_path, *(MeshChanges(**turn) for turn in group))
        return boot(tmp_path).programs

    return restored


def test_bundles_survive_any_change_of_the_relay_log(tmp_path):
    bundles = [bundle(2, "q"), bundle(1), bundle(3, "q")]
    commit(tmp_path, MeshChanges(programs=bundles), relay_log_on_disk=True)
    for is_on_disk in False, True, False:
        assert boot(tmp_path, relay_log_on_disk=is_on_disk).programs == bundles


def test_release_deletes_only_the_earlier_bundles_of_its_stream(restored_after):
    later = [bundle(3), bundle(1, incarnation=2), bundle(1, "q")]
    assert restored_after(
        {"programs": [bundle(2), *later]},
        {"programs_released": {("p", LANE): (1, 2)}},
        {"programs": [bundle(1)]},
    ) == [*later, bundle(1)]


def test_skip_deletes_only_the_bundles_that_it_covers(restored_after):
    head = encode_header(Header("p", LANE, 1, 3, 1, 1, 0, 99))
    others = [bundle(1), bundle(4), bundle(3, incarnation=2), bundle(3, "q")]
    turns = {"programs": [bundle(2), bundle(3), *others]}, {"skips": [Skip(head, 2, 2)]}
    assert restored_after(*turns) == others


def test_step_of_the_clock_moves_the_expiries_from_before_it(restored_after):
    restored = restored_after(
        {"programs": [bundle(1), bundle(2, expires=100)]},
        {"postponed": 7, "programs": [bundle(3, expires=100)]},
    )
    assert [each.expires for each in restored] == [0, 107, 100]


@pytest.mark.parametrize(("bytes_max", "bundles_max"), [(950, 100), (100_000, 9)])
def test_full_table_drops_the_oldest_bundles(restored_after, monkeypatch, bytes_max, bundles_max):
    monkeypatch.setattr(programs, "STORED_BYTES_MAX", bytes_max)
    monkeypatch.setattr(programs, "STORED_BUNDLES_MAX", bundles_max)
    bundles = [bundle(1, f"p{number}") for number in range(200)]
    assert restored_after({"programs": bundles[:195]}, {"programs": bundles[195:]}) == bundles[-9:]

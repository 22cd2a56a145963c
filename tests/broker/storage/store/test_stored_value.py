"""The reader and writer that the small state files share."""

import asyncio
import threading
from unittest.mock import Mock

import pytest

from flockmq_broker.base.errors import SecretUnusable
from flockmq_broker.base.files import state_file
from flockmq_broker.base.files.stored_value import StoredValue
from tests.support.waiting import DEADLINE_S, until


def numbers(folder, **options):
    return StoredValue(folder / "numbers", list[int], [], "numbers are forgotten", **options)


@pytest.mark.parametrize(("is_binary", "content"), [(False, b"[1]"), (True, b"\x91\1")])
async def test_value_is_written_once_it_has_changed(tmp_path, is_binary, content):
    file = numbers(tmp_path, is_binary=is_binary)
    assert await file.save([])
    assert not (tmp_path / "numbers").exists()
    assert await file.save([1])
    assert (tmp_path / "numbers").read_bytes() == content
    assert numbers(tmp_path, is_binary=is_binary).value == [1]


@pytest.mark.parametrize("content", [b"", b"[1", b'["\xff"]', b"{}"])
def test_damaged_file_gives_the_empty_value_and_is_kept(tmp_path, content):
    (tmp_path / "numbers").write_bytes(content)
    file = numbers(tmp_path)
    assert (file.value, file.was_damaged) == ([], True)
    assert (tmp_path / "numbers.damaged-1").read_bytes() == content


async def test_damage_is_known_at_each_start_until_the_file_is_replaced(tmp_path):
    (tmp_path / "numbers.old.damaged-1").touch()
    assert not numbers(tmp_path).was_damaged
    (tmp_path / "numbers").touch()
    assert [numbers(tmp_path).was_damaged for _ in range(2)] == [True, True]
    assert await numbers(tmp_path).save([1])
    assert not numbers(tmp_path).was_damaged


@pytest.mark.parametrize("last", [[], [2]])
async def test_full_disk_is_a_problem_until_the_value_is_stored(
    tmp_path, monkeypatch, caplog, last
):
    file = numbers(tmp_path)
    with monkeypatch.context() as disk:
        disk.setattr(state_file, "write_file", Mock(side_effect=SecretUnusable("full")))
        assert not await file.save([1])
        assert not await file.save([2])
    assert (file.stored, file.problem) == ([], "full")
    assert caplog.messages == ["full; after a restart, numbers are forgotten"]
    assert await file.save(last)
    assert numbers(tmp_path).value == last


@pytest.mark.parametrize("last", [[], [2]])
async def test_stalled_write_does_not_replace_that_of_the_stop(tmp_path, monkeypatch, last):
    write, begun, resumed = state_file.write_file, [], threading.Event()

    def stall(path, content, *, secret):
        begun.append(content)
        resumed.wait(DEADLINE_S)
        write(path, content, secret=secret)

    monkeypatch.setattr(state_file, "write_file", stall)
    file = numbers(tmp_path)
    regular = asyncio.create_task(file.save([1]))
    await until(lambda: begun, "the first write")
    regular.cancel()
    await asyncio.wait({regular})
    asyncio.get_running_loop().call_soon(resumed.set)
    assert await file.save(last)
    assert (len(begun), numbers(tmp_path).value) == (2, last)

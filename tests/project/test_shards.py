"""The shards of `make test` run every test once, and hide no failure."""

import pytest

from tests.support.shards import Shard, run_shards


@pytest.mark.parametrize("text", ["0/4", "5/4", "1/0", "2", "1/2/3", "a/b"])
def test_shard_that_does_not_exist_is_refused(text):
    with pytest.raises(ValueError):
        Shard.parse(text)


@pytest.mark.long
@pytest.mark.parametrize(
    ("fault", "message"),
    [("raise KeyError('planted')", "KeyError: 'planted'"), ("os._exit(3)", "shard 2/2")],
)
def test_each_file_runs_once_and_a_failure_is_reported(tmp_path, capfd, fault, message):
    journal = tmp_path / "journal"
    paths = [tmp_path / f"test_{number}.py" for number in range(8)]
    *_, faulty_path = filter(Shard(2, 2).includes, paths)
    for path in paths:
        path.write_text(f"""import os
def test_writes_its_name():
    with open({str(journal)!r}, "a") as journal:
        journal.write("{path.name} ")
    {fault if path == faulty_path else ""}
""")
    assert run_shards(2, ["-p", "tests.conftest", str(tmp_path)]) == [Shard(2, 2)]
    assert sorted(journal.read_text().split()) == [path.name for path in paths]
    assert message in capfd.readouterr().out

"""Commands that write something on a disk that takes nothing: they say so, and every good file stays as it was."""

import subprocess

import pytest

from tests.agent.engine import tiny_models
from tests.support.program import DEADLINE_S, PROGRAM, Result, assert_one_line
from tests.support.small_disk import small_disk

REASONS = {"full": "No space left on device", "read-only": "Read-only file system"}
PACK = "model pack dense.tflite --name occupancy --version 1 --task test --out occupancy"
COMMANDS = {
    "fleet init plant --directory new": "new",
    "fleet issue lot-2": "ca/book.json",
    "fleet invite lot-2 --port 0": "ca/book.json",
    "fleet renew lot-1 --out identity-lot-1": "ca/book.json",
    "fleet revoke lot-1": "ca/book.json",
    "fleet rotate-key": "ca/book.json",
    "fleet backbone 192.0.2.30 --out backbone": "ca/book.json",
    "model key --identity identity-desk --rotate": "identity-desk/model.key",
    f"{PACK} --seed 2": "occupancy/occupancy.tflite",
    "user add otto": "users",
    "user remove anna": "users",
}


@pytest.mark.long
@pytest.mark.parametrize("how", ["full", pytest.param("read-only", marks=pytest.mark.long)])
def test_commands_name_the_cause_and_spoil_nothing(tmp_path, how):
    with small_disk(tmp_path / "disk") as disk:

        def run(command, given="secret-1\nsecret-1\n"):
            inside = ["sh", "-c", 'cd "$0"; exec "$@"', str(disk.path), *PROGRAM]
            done = subprocess.run(
                [*disk.command, *inside, *command.split()],
                input=given, capture_output=True, text=True, timeout=DEADLINE_S, check=False,
            )  # fmt: skip
            return Result(done.returncode, done.stdout, done.stderr)

        def files():
            return disk.run("find . -type f ! -name other ! -name lock | sort | xargs sha256sum")

        (tmp_path / "dense.tflite").write_bytes(tiny_models.read("dense"))
        disk.run(f"cp {tmp_path}/dense.tflite .")
        for command in (
            "fleet init town",
            "fleet issue lot-1 --role device",
            "fleet issue desk --role operator",
            "model key --identity identity-desk",
            PACK,
            "user add anna",
        ):
            done = run(command)
            assert done.code == 0, (command, done.err)
        before = files()
        disk.spoil(how)
        for command, path in COMMANDS.items():
            assert_one_line(run(command), f"{path}.* cannot be .*: {REASONS[how]}")
            assert files() == before, command
        assert "lot-1" in run("fleet list").out

"""A device starts on a disk that takes nothing, takes part, says why it acknowledges nothing, and recovers."""

import signal

import pytest

from tests.support.program import (
    DEADLINE_S,
    PROGRAM,
    device,
    device_toml,
    output_of,
    poll_until,
    report,
    run_cli,
)
from tests.support.small_disk import small_disk


@pytest.mark.long
@pytest.mark.parametrize(
    ("how", "reason"),
    [
        ("full", "No space left on device"),
        pytest.param("no inodes", "No space left on device", marks=pytest.mark.slow),
        pytest.param("read-only", "Read-only file system", marks=pytest.mark.slow),
    ],
)
def test_device_starts_on_a_disk_that_takes_nothing(tmp_path, how, reason):
    config = device_toml(tmp_path)
    with small_disk(tmp_path / "state") as disk:
        program = [*disk.command, *PROGRAM]
        with device(config, program=program) as (process, port, _):
            output_of("pub", "-p", port, "home/1", "one", "-q", 1, "-r")
            process.send_signal(signal.SIGINT if how == "no inodes" else signal.SIGKILL)
            process.wait(DEADLINE_S)
        disk.spoil(how)
        with device(config, program=program) as (_, port, _):
            assert run_cli("sub", "-p", port, "home/1", "-C", 1).out.endswith("one\n")
            refused = run_cli("pub", "-p", port, "home/2", "two", "-q", 1, "-r")
            assert refused.code == 2
            assert "the device cannot store messages" in refused.err
            assert reason in refused.err
            assert reason in report(port)["store_problem"]
            assert "nothing can be stored" in output_of("status", "-p", port)
            disk.mend()
            poll_until(lambda: report(port)["store_problem"], lambda problem: not problem)
            output_of("pub", "-p", port, "home/3", "three", "-q", 1, "-r")
        with device(config, program=program) as (_, port, _):
            shown = output_of("sub", "-p", port, "home/+", "-C", 3)
            assert {line.split()[-1] for line in shown.splitlines()} == {"one", "two", "three"}

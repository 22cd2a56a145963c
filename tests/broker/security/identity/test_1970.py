"""A device whose clock starts in 1970 links over TLS and learns the time; its process runs under libfaketime."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from flockmq_broker.security.identity.tls import explain
from tests.support.program import device, member_toml, output_of, poll_until, report

BROKEN_OFF = {explain(ConnectionResetError()), explain(TimeoutError())}
"""Handshakes that a busy machine has not finished. They are repeated."""


def environment_of_1970():
    """Return the environment of a process whose clock starts in 1970, and then runs."""
    libraries = sorted(Path("/usr/lib").glob("**/faketime/libfaketimeMT.so.1"))
    if not libraries:
        pytest.skip("libfaketime is not installed: apt install faketime")
    return os.environ | {
        "LD_PRELOAD": str(libraries[0]),
        "FAKETIME": "@1970-01-01 00:00:10",
        "FAKETIME_DONT_FAKE_MONOTONIC": "1",
        "TZ": "UTC",
    }


def _has_link(status):
    return any(link["established"] for link in status["links"])


@pytest.mark.long
@pytest.mark.parametrize("dials", ["old", "new"])
def test_device_with_a_clock_of_1970_links_and_learns_the_time(tmp_path, dials):
    environment = environment_of_1970()
    command = [sys.executable, "-c", "import time; print(int(time.time()) // 100)"]
    assert subprocess.check_output(command, env=environment) == b"0\n"
    output_of("fleet", "init", "town", cwd=tmp_path)
    for name in ("old", "new"):
        output_of("fleet", "issue", name, cwd=tmp_path)
    first, second = ("new", "old") if dials == "old" else ("old", "new")

    def options(name):
        return {"env": environment} if name == "old" else {}

    with device(member_toml(tmp_path, first), **options(first)) as (_, plain, secured):
        config = member_toml(tmp_path, second, (first, secured))
        with device(config, **options(second)) as (_, other, _):
            ports = {first: plain, second: other}
            status = poll_until(lambda: report(ports["old"]), _has_link)
            assert [link["name"] for link in status["links"]] == ["new"]
            assert status["identity"]["refused"].keys() <= BROKEN_OFF
            assert status["identity"]["standing"] == "good"
            # An age of less than 100 s shows that its timestamps agree with this test's clock.
            poll_until(
                lambda: output_of(
                    "sub", "flock/v1/town/heartbeat/old", "-C", "1", "-p", ports["new"]
                ),
                lambda shown: re.search(r" (\d+ ms|\d\d? s) flock/v1/town/heartbeat/old", shown),
            )

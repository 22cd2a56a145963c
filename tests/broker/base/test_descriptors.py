"""Anonymous files and process descriptors, which work with every build of Python."""

import os
import select
import signal

import pytest

from flockmq_broker.base.runtime.descriptors import (
    kill_process,
    open_memory_file,
    open_process,
    reap_process,
)
from tests.support.waiting import DEADLINE_S


@pytest.fixture(autouse=True)
def python_of_conda_forge(monkeypatch):
    for name in ("os.memfd_create", "os.pidfd_open", "os.P_PIDFD", "signal.pidfd_send_signal"):
        monkeypatch.delattr(name, raising=False)


def test_memory_file_grows_but_does_not_shrink_and_is_not_inherited():
    with os.fdopen(open_memory_file("test"), "w+b", buffering=0) as file:
        file.write(b"12345")
        with pytest.raises(PermissionError):
            file.truncate(1)
        assert os.pread(file.fileno(), 9, 0) == b"12345"
        assert not os.get_inheritable(file.fileno())


def test_child_is_killed_and_reaped_by_its_descriptor():
    pidfd = open_process(os.posix_spawnp("sleep", ["sleep", str(DEADLINE_S)], os.environ))
    assert reap_process(pidfd) is None
    kill_process(pidfd)
    ended = select.poll()
    ended.register(pidfd, select.POLLIN)
    assert ended.poll(DEADLINE_S * 1000)
    assert reap_process(pidfd) == -signal.SIGKILL
    assert reap_process(pidfd) is None
    with pytest.raises(ProcessLookupError):
        kill_process(pidfd)
    os.close(pidfd)

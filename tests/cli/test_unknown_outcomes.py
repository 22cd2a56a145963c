"""A command that fails after it has sent a change says that the outcome is unknown."""

import asyncio
from contextlib import asynccontextmanager, nullcontext

import pytest

from flockmq.testing import LocalFleet, until
from flockmq_agent.contract.errors import NoDevice
from flockmq_agent.contract.pending_change import OutcomeUnknown
from flockmq_agent.core.signed_documents.retained import publish_retained
from tests.agent.models.devices import one
from tests.agent.models.follow import good
from tests.support.power import FullDisk
from tests.support.program import assert_one_line, run_cli


@pytest.mark.slow
@pytest.mark.parametrize(
    ("command", "topic"),
    [
        ("setting set speed 1", "flock/v1/home/setting/speed"),
        ("pub door open -q 1 -r", "door"),
    ],
)
async def test_full_disk_leaves_the_outcome_unknown(monkeypatch, command, topic):
    async with LocalFleet() as fleet:
        a, b = await fleet.add_device({"device": "a"}), await fleet.add_device({"device": "b"})
        FullDisk(monkeypatch, fleet._folder / "a").room = 0
        done = await asyncio.to_thread(run_cli, *command.split(), "-p", a.port)
        assert_one_line(done, "the outcome is unknown: .* may have taken effect.*cannot store")
        await until(lambda: b.node.retained_value(topic), "the change at the other device")


@pytest.mark.slow
async def test_version_with_an_unknown_outcome_is_confirmed_by_the_devices(tmp_path, monkeypatch):
    async def publish(version, *options):
        package = tmp_path / "models" / f"occupancy-{version}"
        words = "model", "publish", package, "--no-upload", "-p", a.port, *options
        return await asyncio.to_thread(run_cli, *words)

    for version in "1", "2":
        good(tmp_path / "models", version)
    async with one(tmp_path, models=tmp_path / "models") as (a, _):
        FullDisk(monkeypatch, tmp_path / "a").room = 0
        done = await publish(1, "--wait-for", 1, "--health-window", 0)
        assert "warning: the outcome is unknown" in done.out
        assert (done.code, done.out.splitlines()[-1]) == (0, "1 device running it")
        done = await publish(2)
        assert done.code and "the outcome is unknown" in done.err


class FrozenDevice:
    """A device that sends no messages. It may also refuse the first subscription."""

    identity = None

    def __init__(self, *, fails_early):
        self._fails_early = fails_early
        self.messages = self._silence()

    @asynccontextmanager
    async def connect(self):
        yield self
        self.messages = self._silence()

    def progress(self, _):
        return nullcontext()

    async def subscribe(self, *_):
        if self._fails_early:
            raise NoDevice("the broker closed the connection")

    async def publish(self, *_, **__):
        pass

    async def _silence(self):
        yield await asyncio.Event().wait()


@pytest.mark.virtual_time
@pytest.mark.parametrize("fails_early", [False, True])
async def test_silence_after_the_acknowledgement_is_no_refusal(fails_early):
    with pytest.raises(NoDevice) as raised:
        await publish_retained(FrozenDevice(fails_early=fails_early), "flock/v1/s/model/m", b"1")
    assert isinstance(raised.value, OutcomeUnknown) != fails_early
    assert "refused" not in str(raised.value)

"""The device and the shell lines of docs/features/history.md work."""

import pytest

from tests.broker.optional.bridge.brokers import needs_mosquitto
from tests.project.docs.pages import blocks, commands, running_on
from tests.support.networks import two_machines

PAGE = "docs/features/history.md"


@pytest.mark.slow
@needs_mosquitto
def test_past_messages_and_recordings_are_replayed(tmp_path):
    since, past, record, replay = commands(PAGE)
    with two_machines(tmp_path) as (machine, _):
        (machine.folder / "device.toml").write_text(blocks(PAGE)[0].text)
        with running_on(machine, "flockmq run"):
            machine.shell("mosquitto_pub -q 1 -t home/door -m open")
            assert "open" in machine.shell(f"{since} -C 1")
            assert machine.shell(f"{past} -C 1") == "open\n"

            machine.shell(f"mosquitto_pub -q 1 -r -t home/lamp -m on; {record} -C 1; {replay}")
            assert machine.shell(f"{past.replace('home', 'lab')} -v -C 1") == "lab/home/lamp on\n"
        assert list(machine.folder.rglob("history.sqlite"))

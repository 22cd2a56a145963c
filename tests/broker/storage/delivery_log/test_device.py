"""`[store] keep`, `flockmq sub --since`, and what `flockmq status` says of backlogs, with real devices."""

import io
import json
import re
import signal

import msgspec
import pytest
from rich.console import Console

from flockmq.cli.commands.status.summary import render
from flockmq_agent.contract.errors import ConfigError
from flockmq_agent.core.config.device_config import load
from flockmq_agent.core.problems.own_problems import own_problems
from flockmq_agent.core.reports.builder import node_report
from flockmq_agent.core.reports.fields import DeviceReport
from flockmq_broker.storage.delivery_log.losses import CursorKind, LossCause
from tests.broker.node.fleet import start
from tests.support.program import (
    DEADLINE_S,
    PROGRAM,
    assert_one_line,
    broker,
    device,
    device_toml,
    output_of,
    poll_until,
    run_cli,
)
from tests.support.small_disk import small_disk

KEEPS = '[store]\nkeep = "1 day"\nkeep_topics = ["home/#"]\n'


def payloads(shown):
    return [line.split()[-1] for line in shown.splitlines()]


def past(port, count, *options):
    return output_of("sub", "-p", port, "--since", "1h", "-C", count, *options)


@pytest.mark.long
def test_past_messages_are_there_after_a_kill(tmp_path):
    config = device_toml(tmp_path, KEEPS)
    with device(config) as (process, port, _):
        for topic, payload, qos in (("home/a", "1", 0), ("office", "no", 1), ("home/b", "2", 1)):
            output_of("pub", "-p", port, topic, payload, "-q", qos)
        process.kill()
    with device(config) as (_, port, _):
        first, second = map(json.loads, past(port, 2, "--json").splitlines())
        assert (first["payload"], first["qos"], second["payload"]) == ("1", 0, "2")
        ((name, made_ms),) = first["properties"]["user"]
        assert name == "at_ms"
        assert int(made_ms) < first["at_ms"]
        assert re.match(rf"\d\d:\d\d:\d\d\.{made_ms[-3:]} .*home/a 1\n", past(port, 1, "home/a"))
        longer = run_cli("sub", "-p", port, "--since", "2d", "-C", 2)
        assert (longer.code, longer.err.count("keeps only the last 1d")) == (0, 1)
        kept = "kept for late subscribers: 2 messages"
        poll_until(lambda: output_of("status", "-p", port), lambda shown: kept in shown)


@pytest.mark.long
@pytest.mark.parametrize("how", ["full", "read-only"])
def test_past_messages_come_from_a_disk_that_takes_nothing(tmp_path, how):
    config = device_toml(tmp_path, KEEPS)
    with small_disk(tmp_path / "state") as disk:
        program = [*disk.command, *PROGRAM]
        for payload, end in (("segment", signal.SIGINT), ("journal", signal.SIGKILL)):
            with device(config, program=program) as (process, port, _):
                output_of("pub", "-p", port, "home/a", payload, "-q", 1)
                process.send_signal(end)
                process.wait(DEADLINE_S)
        disk.spoil(how)
        expected = ["segment", "journal", "memory"]
        with device(config, program=program) as (_, port, _):
            output_of("pub", "-p", port, "home/a", "memory", "-q", 0)
            assert payloads(past(port, 3)) == expected
            disk.mend()
            poll_until(
                lambda: run_cli("pub", "-p", port, "office", "x", "-q", 1).code,
                lambda code: not code,
            )
            output_of("pub", "-p", port, "home/a", "mended", "-q", 1)
        with device(config, program=program) as (_, port, _):
            assert payloads(past(port, 4)) == [*expected, "mended"]


@pytest.mark.slow
def test_since_says_what_is_missing():
    with broker() as (_, port):
        for options, reason in (
            (["--since", "1h"], r"keeps no past messages; set `keep` in \[store\]"),
            (["--since", "60"], "'60' is not a duration"),
            (["--since", "1h", "$SYS/#"], "cannot be used with filters that begin with"),
            (["--since", "1h", "--retained", "only"], "no retained values"),
        ):
            assert_one_line(run_cli("sub", "-p", port, *options), reason)


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("keep = 7", "'7' is not a duration; write a number and one of"),
        ('keep = "1 month"', "not a duration"),
        ('keep_topics = ["a"]', "needs a time"),
        ('keep = "1h"\nkeep_topics = []', "is empty"),
        ('keep = "1h"\nkeep_topics = ["a#"]', "wildcard inside a level"),
        ("log_mb = 1", "log_mb"),
    ],
)
def test_mistake_in_store_is_named(tmp_path, text, reason):
    with pytest.raises(ConfigError, match=reason):
        load(device_toml(tmp_path, f"[store]\n{text}\n"))


async def test_status_names_who_waits_and_who_has_lost_messages(tmp_path):
    node = await start("a", tmp_path)
    cursor = node.clients.log_cursor("hub", ["t"], 3600)
    for _ in range(5):
        await node.publish("t", b"x", qos=1)
    await cursor.skip_to(cursor.position + 2, LossCause.LOG_FULL)
    report = msgspec.convert(node_report(node.statistics(), 1.0), DeviceReport)
    await node.stop()
    out = io.StringIO()
    render(report, Console(file=out, width=300))
    time = r"20\d\d-\d\d-\d\d \d\d:\d\d:\d\d"
    assert re.search(f"waiting for bridge hub: 3 messages, 0.0 MB, since {time}\n", out.getvalue())
    lost = f"lost for bridge hub: 2 messages from {time} to {time}, as the log was full"
    assert re.search(lost, out.getvalue())
    (problem,) = own_problems(report, {})
    assert (problem.what, problem.times) == ("messages dropped from a bridge's backlog", 2)


@pytest.mark.parametrize(
    ("cause", "advice"),
    [
        (LossCause.NOT_STORED, ["replace the disk"] * 2),
        (LossCause.LOG_FULL, ["more often", "log_mb"]),
    ],
)
async def test_advice_after_a_loss_fits_its_cause(tmp_path, cause, advice):
    node = await start("a", tmp_path)
    node.clients.log.lose(CursorKind.CLIENT, "till", 0, (0, 0), cause)
    node.clients.log.lose(CursorKind.BRIDGE, "hub", 1, (0, 0), cause)
    report = msgspec.convert(node_report(node.statistics(), 1.0), DeviceReport)
    await node.stop()
    for problem, words in zip(own_problems(report, {}), advice, strict=True):
        assert words in problem.do

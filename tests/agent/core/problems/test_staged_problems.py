"""Things that go wrong, each named with cause and remedy by the page, `flockmq status` and its --watch."""

import io
import json
import shutil
from collections.abc import Mapping
from ssl import SSLEOFError
from types import MappingProxyType
from typing import Any, NamedTuple

import msgspec
import pytest
from rich.console import Console

from flockmq.cli.commands.status.summary import render
from flockmq.cli.commands.status.watch.layout import as_text
from flockmq.cli.commands.status.watch.tables import sheets
from flockmq.cli.commands.status.watch.view_model import build_overview
from flockmq_agent.contract import messages
from flockmq_agent.contract.payloads.problem import Problem
from flockmq_agent.core.problems.device_problems import DeviceProblems
from flockmq_agent.core.reports.fields import DeviceReport
from flockmq_agent.world.reducer import World
from flockmq_broker.security.identity.tls import explain
from flockmq_broker.topics import topic_names
from tests.agent.world.world_inputs import SITE, WALL_MS, S, clock, delivered, heartbeat, status
from tests.features.http.page.scripts import run_script

BEGIN_NS, NOW_NS = 1_000 * S, 1_200 * S
PROGRAM = """
import {{ Fleet }} from "./fleet.js";
const fleet = new Fleet();
fleet.apply({{ now: 0, full: true, fleet: {{ states: {{ a: "up", b: "up" }} }} }});
console.log(JSON.stringify({lists}.map((problems) => {{
  fleet.figures.problems = problems;
  return fleet.verdict();
}})));
"""


def resources(device, **fields):
    topic = topic_names.resources_topic(site=SITE, device=device)
    made = messages.Resources(
        cpu_percent=1.0, rss_mb=80.0, loop_lag_ms=0.0, at_ms=WALL_MS, **{"temperature_c": None} | fields
    )  # fmt: skip
    return delivered(device, clock(), topic, made)


def alert():
    topic = topic_names.alert_topic(site=SITE, rule="gas", device="b", name="cellar")
    made = messages.Alert(
        rule="gas", device="b", name="cellar", state="on", id="gas-1", value=900, by="a", at_ms=WALL_MS,
        field="ppm", limit="above 400", done="published home/siren", webhook="done",
    )  # fmt: skip
    return delivered("a", clock(), topic, made)


def failed_model():
    topic = topic_names.model_status_topic(site=SITE, device="b", name="pump")
    made = messages.ModelStatus(
        name="pump", version="2", manifest="0" * 64, sha256="0" * 64, state="failed", reason="it needs 4 inputs",
        at_ms=WALL_MS, running="1", refused={},
    )  # fmt: skip
    return delivered("b", clock(), topic, made)


def active_model(device, version, **refused):
    topic = topic_names.model_status_topic(site=SITE, device=device, name="pump")
    made = messages.ModelStatus(
        "pump", version, version * 64, version * 64, "active", "", WALL_MS, version, refused
    )
    return delivered(device, clock(), topic, made)


class Staged(NamedTuple):
    """A problem, and what people should read."""

    what: str
    why: str
    do: str
    report: Mapping[str, Any] = MappingProxyType({})
    heard: tuple[Any, ...] = ()


DEAD_CAMERA = Problem(
    "sensor", "door is silent", about="door", why="no route to host", do="check its power"
)
STAGED = [
    Staged(
        "b has not been heard from yet", "Connection refused", "start it",
        {"dial_failures": {"b": "Connection refused"}},
    ),
    Staged("b is lost", "no route", "check its power", {"dial_failures": {"b": "no route"}}, (status("b"),)),
    Staged(
        "a: no link to any other device", "timed out", "check this device's network",
        {"dial_failures": {"b": "timed out"}},
    ),
    Staged("a: the path to b drops large packets", "small packets pass", "lower the MTU", {"black_holes": ["b"]}),
    Staged(
        "b is lost", "no route", "correct the MTU",
        {"dial_failures": {"b": "no route"}, "black_holes": ["b"]}, (status("b"),),
    ),
    Staged(
        "b is lost", "timed out", "allow TCP",
        {"dial_failures": {"b": "timed out"}, "datagrams": {"origins": {"b": ""}}}, (status("b"),),
    ),
    Staged(
        "b is lost", "timed out", "check its power",
        {"dial_failures": {"b": "timed out"}, "datagrams": {"origins": {"b": "they have stopped", "c": ""}}},
        (status("b"),),
    ),
    Staged(
        "a: no link to any other device", "timed out", "allow TCP between this device and b",
        {"dial_failures": {"b": "timed out"}, "datagrams": {"origins": {"b": ""}}},
    ),
    Staged(
        "a: the link to b is slow", "takes 500 ms", "check the network",
        {"links": [{"name": "b", "established": True, "rtt_ms": 500}]},
    ),
    Staged(
        "b: gas: cellar ppm was 900, above 400", "a: published home/siren, its webhook was called", "check the cause",
        heard=(alert(),),
    ),
    Staged(
        "b: door is silent", "no route to host", "check its power",
        heard=(resources("b", problems=(DEAD_CAMERA,)),),
    ),
    Staged(
        "b: lens is silent", "it reports the state `failed`", "on b for details",
        heard=(resources("b", sensors={"lens": "failed"}),),
    ),
    Staged(
        "a: door is silent", "lens is dirty", "check its power",
        {"sensors": {"door": {"state": "failed", "last_problem": "lens is dirty"}}},
    ),
    Staged(
        "a: till has been silent since the start", "it is starting", "check that it is running",
        {"sensors": {"till": {"state": "starting", "quiet_s": 90}}},
    ),
    Staged(
        "a: boards-cellar is silent", "arrives every 10 s", "check the power and network of the board",
        {"silent_readings": {"boards-cellar": {"for_s": 90, "usual_s": 10}}},
    ),
    Staged("a: nothing can be stored", "No space left", "free some space", {"store_problem": "No space left"}),
    Staged("a: the disk is nearly full", "1.0% of it is free", "free some space", {"disk_free": 0.01}),
    Staged(
        "the certificate of device b expires in 5 days", "", "run `flockmq",
        {"identity": {"expiring": ["the certificate of device b expires in 5 days: run `flockmq fleet renew b`"]}},
    ),
    Staged(
        "a: certificates refused", "revoked (1), most recently: 127.0.0.1", "enrol that device again",
        {"identity": {"refused": {"revoked": 1}, "last_refused": "127.0.0.1: revoked"}},
    ),
    Staged(
        "a: clients connected without TLS or a certificate", "it sent no certificate (2), most recently: 127.0.0.1",
        "--cafile",
        {"identity": {
            "refused": {"it sent no certificate": 2, "the TLS handshake timed out": 1},
            "last_refused": "127.0.0.1: it sent no certificate",
        }},
    ),
    Staged(
        "a: two devices have the same name", "another device called a", "give it",
        {"name_problem": "another device called a; give it a name of its own"},
    ),
    Staged(
        "a: the table of readings is full", "most begin with ble-", "fewer names",
        {"crowds": {"readings": "most begin with ble-"}},
    ),
    Staged(
        "a: no room to retain values", "most recently: home/x", "delete unused topics",
        {"retained": {"not_retained": 3, "last_not_retained": "home/x"}},
    ),
    Staged("b: pump version 2 has failed", "it needs 4 inputs", "publish a corrected version", heard=(failed_model(),)),
    Staged(
        "b: pump stays at version 1", "cannot read", "upgrade flockmq",
        heard=(active_model("a", "2"), active_model("b", "1", unreadable=1)),
    ),
    Staged("b: the CPU is too hot", "is 85 °C", "heat sink", heard=(resources("b", temperature_c=85.0),)),
    Staged(
        "a: the bridge plant is away", "refused", "check that the broker",
        {"bridges": [{"name": "plant", "state": "away", "last_failure": "refused"}]},
    ),
    Staged(
        "a: messages are waiting for the bridge plant", "quota exceeded", "check the limits",
        {"bridges": [{"name": "plant", "state": "active", "waiting": 9, "last_failure": "quota exceeded"}]},
    ),
    Staged(
        "a: messages from the bridge plant may be lost", "only if b returns", "start the gateway",
        {"bridges": [
            {"name": "plant", "state": "active", "last_failure": "only if b returns", "counters": {"in_gaps": 1}}
        ]},
    ),
    Staged(
        "a: messages from the bridge plant may be lost permanently", "ended this gateway's session", "keep sessions",
        {"bridges": [{"name": "plant", "state": "standby", "counters": {"in_gaps_lost": 1}}]},
    ),
    Staged(
        "a: the hub h:1883 is not connected", "no answer", "check that its broker is running",
        {"hubs": [{"name": "h:1883", "last_failure": "no answer"}]},
    ),
    Staged(
        "a: the dashboard and metrics cannot be reached", "another program uses it", "set another port",
        {"http": {"problem": "another program uses it"}},
    ),
    Staged(
        "a: rule gas may not work", "there is no value", "correct the rule",
        {"rules": {"gas": {"problem": "there is no value"}}},
    ),
    Staged(
        "a: logins refused", "most recently: anna", "correct the client's name",
        {"counters": {"clients_logins_refused": 4}, "last_login_refused": "anna"},
    ),
    Staged(
        "a: clients with the same client id disconnect each other", "esp", "its own client id",
        {"counters": {"clients_shared_ids": 2}, "last_shared_id": "esp"},
    ),
    Staged(
        "a: inference has stopped because of a bug", "KeyError", "restart the device",
        {"worker": {"ended": "KeyError"}},
    ),
    Staged(
        "a: model pump gives no results", "there is no value", "correct [model]",
        {"follows": "pump", "models": {"pump": {"state": "active"}}, "worker": {"problem": "there is no value"}},
    ),
    Staged(
        "a: the history cannot be written", "disk I/O error", "free some space",
        {"history": {"problem": "disk I/O error"}},
    ),
]  # fmt: skip


def found(staged):
    """Return the device's report with its problems, some minutes after they have begun."""
    world, now_ns = World(SITE, "a"), BEGIN_NS
    problems = DeviceProblems(world, lambda: now_ns)
    heard = {message.origin for message in staged.heard} - {"a"}
    is_lost = any("/status/" in message.topic for message in staged.heard)
    beats = [heartbeat(device) for device in heard]
    world.apply_batch([*staged.heard, *beats], BEGIN_NS if is_lost else NOW_NS)
    report = {"device": "a", "incarnation": 1, "uptime_s": 1_000.0, "site": SITE} | dict(
        staged.report
    )
    problems.update(report)
    now_ns = NOW_NS
    return report | {"problems": msgspec.to_builtins(problems.update(report))}


def text_of(draws):
    out = io.StringIO()
    draws(Console(file=out, width=1_000))
    return out.getvalue()


@pytest.mark.parametrize("staged", STAGED, ids=[each.what for each in STAGED])
def test_status_and_top_name_the_problem(staged):
    report = msgspec.convert(found(staged), DeviceReport)
    in_status = text_of(lambda console: render(report, console))
    in_top = text_of(
        lambda console: console.print(as_text(build_overview(report, None, ()), sheets()))
    )
    assert " problem" in in_status.splitlines()[0]
    for part in (staged.what, staged.why, staged.do):
        assert part in in_status
        assert part in in_top


@pytest.mark.slow
@pytest.mark.skipif(shutil.which("node") is None, reason="no Node.js")
def test_page_names_each_problem(tmp_path):
    lists = json.dumps([found(staged)["problems"] for staged in STAGED])
    for staged, verdict in zip(
        STAGED, run_script(tmp_path, PROGRAM.format(lists=lists)), strict=True
    ):
        text = json.dumps(verdict, ensure_ascii=False).lower()
        for part in (staged.what, staged.why, staged.do):
            assert part.lower() in text


def test_device_without_problems_is_well():
    report = found(Staged("", "", "", heard=(resources("b", sensors={"lens": "delivering"}),)))
    assert not report["problems"]
    assert text_of(
        lambda console: render(msgspec.convert(report, DeviceReport), console)
    ).startswith("a reports: All is well\n")


def test_device_that_restarts_during_a_handshake_is_no_problem():
    refused = {
        explain(error): 1 for error in (TimeoutError(), ConnectionResetError(), SSLEOFError())
    }
    assert not found(Staged("", "", "", {"identity": {"refused": refused}}))["problems"]


@pytest.mark.parametrize(("later_s", "for_s"), [(3_600, 3_800), (-3_600, 0), (10**9, 0)])
def test_alert_from_before_the_start_has_its_age_unless_a_clock_is_wrong(
    monkeypatch, later_s, for_s
):
    monkeypatch.setattr(
        "flockmq_agent.core.problems.fleet_problems.wall_ms", lambda: WALL_MS + 1_000 * later_s
    )
    (problem,) = found(Staged("", "", "", heard=(alert(),)))["problems"]
    assert problem.get("for_s", 0) == for_s

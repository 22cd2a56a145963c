"""`GET /metrics`, and the page, dashboard and Compose profiles that go with it."""

import asyncio
import json
import re
import shutil
import subprocess
from pathlib import Path

import msgspec
import pytest
import yaml
from prometheus_client.openmetrics.parser import (
    text_string_to_metric_families as parse_openmetrics,
)
from prometheus_client.parser import text_string_to_metric_families as parse_text

from flockmq.device import Device
from flockmq.features.http.metrics.agent_metrics import report_metrics
from flockmq.features.http.part import HttpPart
from flockmq_agent.core.config.device_config import (
    BrokerConfig,
    Config,
    HttpConfig,
    NeighbourConfig,
)
from flockmq_agent.core.optional_names.offloading import ShareConfig
from flockmq_broker.base.values.histogram import Histogram
from tests.agent.models.follow import good, payload
from tests.features.http.servers import ask
from tests.features.offloading.fleet import MODEL, devices, runner
from tests.support.paths import ROOT
from tests.support.waiting import until

PAGE = (ROOT / "docs/reference/metrics.md").read_text()
EMPTY_REPORT = {
    "device": "a",
    "site": "s",
    "worker": {},
    "http": {"connections": 0, "refused": {}, "refused_requests": {}},
}
MONITORING = ROOT / "deploy" / "monitoring"


def config(directory, name, *neighbours, http=None):
    return Config(
        device=name,
        state=str(directory / name),
        broker=BrokerConfig(port=0),
        neighbour=tuple(
            NeighbourConfig(name=n.node.device, host="127.0.0.1", port=n.node.port)
            for n in neighbours
        ),
        http=http,
    )


@pytest.fixture(scope="module")
def scraped(tmp_path_factory):
    """Return the metrics of a device with a neighbour, in both formats."""
    directory = tmp_path_factory.mktemp("metrics")

    async def story():
        async with (
            Device(config(directory, "b")) as b,
            Device(config(directory, "a", b, http=HttpConfig(port=0))) as a,
        ):
            await until(lambda: "b" in a.world.snapshot().peers, "a heartbeat")
            await a.node.publish("t", b"x", qos=1)
            texts = []
            for accept in ("text/plain", "application/openmetrics-text;version=1.0.0"):
                answer = await ask(
                    a._parts.require(HttpPart), "/metrics", headers={"Accept": accept}
                )
                assert answer.status == 200
                assert answer.headers["content-type"].startswith(accept.partition(";")[0])
                texts.append(answer.body.decode())
            return texts

    return asyncio.run(story())


@pytest.fixture(scope="module")
def families(scraped):
    return {family.name: family for family in parse_text(scraped[0])}


def exported(families):
    """Return the names as people query them."""
    return {name + "_total" * (one.type == "counter") for name, one in families.items()}


def value(families, name, **labels):
    (found,) = [
        sample.value
        for sample in families[name.removesuffix("_total").removesuffix("_count")].samples
        if sample.name == name and sample.labels == labels
    ]
    return found


@pytest.mark.slow
def test_metrics_tell_what_happens(families):
    assert value(families, "flockmq_device_info", device="a", site="home") == 1
    assert value(families, "flockmq_healthy") == 1
    assert value(families, "flockmq_link_up", neighbour="b") == 1
    assert 0 < value(families, "flockmq_link_round_trip_seconds", neighbour="b") < 5
    assert value(families, "flockmq_devices", state="alive") == 1
    assert value(families, "flockmq_store_failing") == 0
    assert value(families, "flockmq_store_sync_seconds_count") > 0
    assert value(families, "flockmq_message_wait_seconds_count") > 0
    assert value(families, "process_resident_memory_bytes") > 1e6


@pytest.mark.slow
async def test_models_are_counted(tmp_path):
    draft = good(tmp_path / "models")
    stocked = msgspec.structs.replace(MODEL, directory=str(tmp_path / "models"))

    tables = {"model": stocked, "share": ShareConfig(), "http": HttpConfig(port=0)}
    async with devices(tmp_path, a=tables) as fleet:
        a = fleet["a"]
        await a.publish_model(payload(draft, 1))
        await until(lambda: runner(a).served("occupancy").id, "the model")
        text = (await ask(a._parts.require(HttpPart), "/metrics")).body.decode()
    families = {family.name: family for family in parse_text(text)}
    model = {"model": "occupancy"}
    assert value(families, "flockmq_shared_inferences_total", outcome="served", **model) == 0
    (info,) = families["flockmq_model_info"].samples
    assert info.labels["version"] == "1"
    assert value(families, "flockmq_inferences_total") >= 0


def test_version_that_does_not_run_is_shown_beside_the_one_that_does():
    model = {"version": "1", "about": "2", "state": "failed"}
    report = EMPTY_REPORT | {"models": {"m": model, "n": model | {"about": "1", "state": "active"}}}
    (info,) = (each for each in report_metrics(report) if each.name == "flockmq_model_info")
    found = {tuple(sample.labels.values()) for sample in info.samples}
    assert found == {("m", "1", "active"), ("m", "2", "failed"), ("n", "1", "active")}


def test_openmetrics_is_valid_too(scraped, families):
    assert {one.name for one in parse_openmetrics(scraped[1])} == set(families)


def test_page_describes_every_metric(families):
    names = re.findall(r"^\| `(\w+)` \|", PAGE, re.MULTILINE)
    described = {f"flockmq_{name}" for name in names if not name.startswith("site_")}
    assert described == {name for name in exported(families) if not name.startswith("process_")}


def queries():
    """The queries of the dashboard and of the alerts."""
    dashboard = json.loads((MONITORING / "flockmq.json").read_text())
    (group,) = yaml.safe_load((MONITORING / "alerts.yml").read_text())["groups"]
    shown = " ".join(one["expr"] for panel in dashboard["panels"] for one in panel["targets"])
    return shown, " ".join(rule["expr"] for rule in group["rules"])


def test_dashboard_and_alerts_use_only_metrics_that_exist(families):
    known = exported(families) | {f"{name}_bucket" for name in families}
    for text in queries():
        used = set(re.findall(r"\b(?:flockmq|process)_\w+", text))
        assert len(used) > 10
        assert used <= known


@pytest.mark.long
@pytest.mark.skipif(
    shutil.which("promtool") is None, reason="no Prometheus: apt install prometheus"
)
def test_alerts_fire_in_trouble_only():
    trials = Path(__file__).parent / "alerts.yml"
    (group,) = yaml.safe_load((MONITORING / "alerts.yml").read_text())["groups"]
    (fired,) = yaml.safe_load(trials.read_text())["tests"][0]["promql_expr_test"]
    assert fired["exp_samples"] == [{"value": len(group["rules"])}], (
        "add a series for the new alert"
    )
    command = ["promtool", "test", "rules", str(trials)]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


def test_prometheus_reads_all_devices_of_the_compose_fleet():
    (job,) = yaml.safe_load((MONITORING / "prometheus.yml").read_text())["scrape_configs"]
    devices = [path.stem for path in (ROOT / "deploy" / "compose").glob("*.toml")]
    assert sorted(job["static_configs"][0]["targets"]) == sorted(f"{d}:8080" for d in devices)


def test_histogram_counts_up_to_and_including_each_bound():
    histogram = Histogram()
    for duration_s in (0.0005, 0.0006, 100.0):
        histogram.add(duration_s)
    counted = dict(histogram.cumulated())
    assert (counted["0.0005"], counted["0.001"], counted["10.0"], counted["+Inf"]) == (1, 2, 2, 3)
    assert histogram.sum_s == pytest.approx(100.0011)

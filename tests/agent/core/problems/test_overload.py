"""A device that cannot keep up names its CPU, and not the network."""

import pytest

from flockmq_agent.core.problems.device_problems import DeviceProblems
from flockmq_agent.core.problems.finding import ProblemFinding
from flockmq_agent.core.problems.overload import blame_cpu
from flockmq_agent.core.reports.process_usage import LoopLoad, LoopMeter
from flockmq_agent.world.reducer import World
from tests.agent.world.world_inputs import SITE, S


@pytest.mark.parametrize(
    ("load", "lags", "rtt_ms", "advice"),
    [
        (LoopLoad(0.95, 0.02), False, 500, ["use a faster"]),
        (LoopLoad(0.2, 0.75), True, 500, ["stop other p"]),
        (LoopLoad(0.05, 0.0), True, 500, ["raise the CP"]),
        (LoopLoad(0.3, 0.1), False, 500, ["check the ne"]),
        (LoopLoad(0.95, 0.02), False, 5, []),
    ],
)
def test_late_link_is_blamed_on_the_cpu_if_that_is_never_idle_or_lags(load, lags, rtt_ms, advice):
    problems = DeviceProblems(World(SITE, "a"), iter(range(S, 99 * S, S)).__next__)
    links = [{"name": "b", "established": True, "rtt_ms": rtt_ms}]
    report = {"device": "a", "incarnation": 1, "uptime_s": 99.0, "links": links}
    for _ in range(15):
        found = problems.update(report, load=load, lags=lags)

    assert [each.do[:12] for each in found] == advice


def test_neighbour_of_an_overloaded_device_does_not_blame_the_network():
    cpu = ProblemFinding("cpu", "the CPU cannot keep up", device="a")
    to_a, to_c = (
        ProblemFinding("link", f"the link to {n} is slow", device="b", about=n) for n in "ac"
    )

    assert list(blame_cpu([cpu, to_a, to_c])) == [cpu, to_c]


def test_load_is_the_growth_of_the_kernels_counters(tmp_path):
    (path := tmp_path / "schedstat").write_text("5 5 1")
    meter = LoopMeter(0, path)
    path.write_text(f"{5 + S} {5 + S // 2} 9")

    assert meter.load(2 * S) == meter.load(2 * S + 1) == (0.5, 0.25)

"""All devices agree after a fleet's life, and the judge finds the faults of release 0.7.0 and forged values."""

import json
import subprocess
import sys

import pytest

from sim.devices.releases import PRESENT, release
from sim.lives import check
from sim.lives.fleet import run_fleet
from sim.lives.judge import Judge
from sim.lives.limits import limit_of
from sim.lives.simulation import Options, simulate
from sim.lives.steps import Step
from sim.lives.view import PREFIX
from tests.support.paths import ROOT


@pytest.fixture
def history():
    try:
        release("0.7.0")
    except ValueError:
        pytest.skip("needs the history of the repository")


def run(*arguments):
    command = [sys.executable, "-m", *map(str, arguments)]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@pytest.mark.slow
@pytest.mark.interpreted
def test_judge_finds_what_was_changed_behind_its_back():
    async def story(fleet):
        async def take(*kinds):
            for kind in kinds:
                await Step(fleet, 1, kind).run()

        async def failed_checks():
            await fleet.wait(4)
            return {each.check for each in Judge(fleet).findings() if not limit_of(fleet, each)}

        one, other = (fleet.add(name, release(PRESENT), is_leaf=False) for name in "ab")
        await one.start()
        await take("retain", "reading", "count")
        await other.start()
        await fleet.wait(5)
        assert not await failed_checks()

        (value,), (reading,), _ = fleet.history.writes.values()
        await one.publish(value.key.name, b"", retain=True)
        one.turnstile.counts.put_nowait(("gate-0", -1))
        assert await failed_checks() == {"retained-lost", "count-lost"}

        await take("delete")
        fleet.split(one)
        await take("order")
        await one.publish(value.key.name, b"%d" % value.value, retain=True)
        await one.publish(f"{PREFIX}/sensor/{reading.key.name}", b'{"number": %d}' % reading.value)
        one.turnstile.counts.put_nowait(("gate-0", 2))
        assert await failed_checks() >= {
            "retained-back",
            "reading-too-young",
            "count-invented",
            "order-lost",
            "topic-differs",
        }

    run_fleet(story, 1, [release(PRESENT)], tags="mac")


@pytest.mark.slow
@pytest.mark.interpreted
@pytest.mark.usefixtures("history")
@pytest.mark.parametrize(
    ("fault", "life"),
    [
        ("reading-lost", (1, 2, "reading")),
        ("hall-lost", (1, 2, "hall,dismiss")),
        ("order-lost", (8, 3, "off.9,dismiss.13,rotate.21")),
    ],
)
def test_release_0_7_0_fails_a_life_that_the_present_code_passes(fault, life, monkeypatch):
    monkeypatch.setattr(check, "SETTLE_S", 20)
    assert fault in {each.guarantee for each in simulate(Options(*life, "0.7.0")).violations}
    assert not simulate(Options(*life)).violations


@pytest.mark.slow
@pytest.mark.parametrize("seed", [8, 78, *range(10, 20)])
def test_all_agree_after_a_life(seed):
    run("sim", "--lives", "--seed", seed, "--no-shrink")


@pytest.mark.long
@pytest.mark.usefixtures("history")
def test_life_with_upgrades_and_ways_back_passes_and_can_be_repeated():
    steps = "retain,count,setting,reading,upgrade,delete,model,weeks,upgrade,count,order,upgrade"
    options = "--faults", steps, "--releases", "0.6.0,0.7.0,present", "--no-shrink", "--json"
    first, second = (json.loads(run("sim", "--lives", *options)) for _ in range(2))
    assert first["counts"]["upgrade"] == 3
    assert first["timeline"] == second["timeline"]


@pytest.mark.long
def test_small_fleet_has_all_readings_after_a_year():
    assert "month 12: memory" in run("sim.lives.year", "--devices", 3, "--sensors", 12)

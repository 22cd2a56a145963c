"""What a start concludes about reboots, suspensions and the real-time clock."""

import pytest

from flockmq_broker.mesh.clocks.machine_time import (
    LastRun,
    MachineTime,
    Restart,
    Uptime,
    restart_between,
)

LAST_MS, NIGHT_MS = 1_800_000_000_000, 14 * 3_600_000
LAST = LastRun(Uptime("first", 60_000), LAST_MS, suspended_ms=1_000)


@pytest.mark.parametrize(
    ("stored_boot", "now", "restart"),
    [
        ("first", Uptime("first", 90_000), Restart(slept_ms=4_000)),
        ("first", Uptime("first", 59_500), Restart(slept_ms=4_000)),
        ("first", Uptime("first", 59_499), Restart(rebooted=True)),
        ("first", Uptime("second", 90_000), Restart(rebooted=True, has_new_boot=True)),
        ("", Uptime("second", 90_000), Restart(rebooted=True)),
        ("", Uptime("", 90_000), Restart(rebooted=True)),
    ],
)
def test_boot_is_the_same_only_if_its_id_and_its_uptime_continue(stored_boot, now, restart):
    last = LAST._replace(uptime=Uptime(stored_boot, 60_000))
    machine = MachineTime(now, 5_000, LAST_MS + 30_000, is_synchronised=False, hardware_ms=None)
    assert restart_between(last, machine) == restart


@pytest.mark.parametrize(
    ("later_ms", "hardware_ms", "is_synchronised", "has_run"),
    [
        pytest.param(NIGHT_MS, LAST_MS + NIGHT_MS - 999, False, True, id="battery"),
        pytest.param(25_000, LAST_MS + 25_000, False, True, id="battery and a quick reboot"),
        pytest.param(300_000, None, False, False, id="Pi 4 that ran on without flockmq"),
        pytest.param(300_000, 20_000, False, False, id="Pi 5 without a battery"),
        pytest.param(NIGHT_MS, LAST_MS + NIGHT_MS, True, False, id="the same after NTP"),
        pytest.param(300_000, LAST_MS + NIGHT_MS, False, False, id="saved time overrides it"),
        pytest.param(15_000, LAST_MS + 15_000, False, False, id="it has stood still"),
    ],
)
def test_only_a_real_time_clock_proves_that_the_clock_ran(
    later_ms, hardware_ms, is_synchronised, has_run
):
    now = MachineTime(Uptime("second", 20_000), 0, LAST_MS + later_ms, is_synchronised, hardware_ms)
    restart = restart_between(LAST, now)
    assert restart.clock_has_run == restart.disproves_lag == has_run
    assert not restart_between(LAST._replace(wall_ms=60_000), now).disproves_lag

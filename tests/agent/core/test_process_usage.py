"""What a device reports about its machine."""

import pytest

from flockmq_agent.core.reports.process_usage import battery_percent, temperature_c


def test_battery_of_a_wireless_mouse_is_not_the_machines(tmp_path):
    for name, scope, charge in (("a-mouse", "Device\n", "5\n"), ("b-bat", "System\n", "80\n")):
        (tmp_path / name).mkdir()
        (tmp_path / name / "scope").write_text(scope)
        (tmp_path / name / "capacity").write_text(charge)
    assert battery_percent(tmp_path) == 80
    (tmp_path / "b-bat" / "scope").unlink()
    assert battery_percent(tmp_path) == 80
    (tmp_path / "b-bat" / "capacity").unlink()
    assert battery_percent(tmp_path) is None


@pytest.mark.parametrize(
    ("text", "found_c"), [("48312\n", 48.312), ("-274000\n", None), ("", None)]
)
def test_temperature_that_cannot_be_right_is_unknown(tmp_path, text, found_c):
    """With an invalid one, the device's resources and offers would not be published at all."""
    zone = tmp_path / "temp"
    zone.write_text(text)
    assert temperature_c(zone) == found_c

"""What is said of full tables."""

from flockmq_agent.core.problems.own_problems import full_tables
from flockmq_agent.core.reports.fields import DeviceReport, QuotaUsage, RetainedUse


def test_who_fills_a_table_is_named():
    shares = {"programs": QuotaUsage(19_000, 20_000, 5, 9)}
    report = DeviceReport(
        device="gw",
        incarnation=1,
        uptime_s=1.0,
        crowds={"readings": "most begin with ble-", "MQTT sessions": ""},
        retained=RetainedUse(shares=shares, crowd="most begin with home/ble/"),
    )
    readings, programs = full_tables(report)
    assert (readings.what, readings.why) == (
        "the table of readings is full",
        "most begin with ble-",
    )
    assert "19,000 of 20,000 topics" in programs.why
    assert programs.why.endswith("; most begin with home/ble/")


def test_device_that_takes_too_much_memory_is_named():
    report = DeviceReport(
        device="gw", incarnation=1, uptime_s=1.0, left_out={"inference/lot-1": 120}
    )
    (found,) = full_tables(report)
    assert found.what == "inference/lot-1 takes too much memory"
    assert "its 120 oldest values were dropped" in found.why


def test_tables_with_free_places_are_not_mentioned():
    assert not list(full_tables(DeviceReport(device="gw", incarnation=1, uptime_s=1.0)))

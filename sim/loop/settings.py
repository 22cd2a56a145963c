"""What the user of a simulated hall writes: the device.toml of each device."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from sim.loop.robot_file import SCANNER, robot_file

if TYPE_CHECKING:
    from sim.loop.plan import ObserverPlan, Plan, RobotPlan

__all__ = ["SITE", "device_toml", "sensor_name"]

SITE: Final = "home"
WATCHED_DEG: Final = {270: 120, 180: 90, 120: 50}
"""By the angle of a scanner at the bumper: the `view_deg` of `watched` that the manual advises."""


def sensor_name(observer: ObserverPlan) -> str:
    """Return the name that an observer has on its device."""
    return "top" if observer.tile else SCANNER


def device_toml(plan: Plan, device: str) -> dict[str, Any]:
    """Return the tables of a device."""
    robot = next((each for each in plan.robots if each.device == device), None)
    tables: dict[str, Any] = {"device": device, "floor": {}}
    if robot:
        tables = _robot_tables(plan, robot)
    tables["floor"]["observers"] = {
        sensor_name(each): _observer_table(each) for each in plan.observers if each.device == device
    }
    return tables


def _observer_table(observer: ObserverPlan) -> dict[str, Any]:
    table: dict[str, Any] = {}
    if not observer.is_camera:
        table["kinds"] = ["person" if observer.is_renamed else observer.word, *observer.kinds[1:]]
    if observer.is_renamed:
        table["rename"] = {observer.word: "person"}
    if not observer.tile:
        table |= {"range_m": observer.range_m, "view_deg": observer.view_deg}
    if observer.ahead_m:
        table["mount"] = [observer.ahead_m, 0, 0]
    return table


def _robot_tables(plan: Plan, robot: RobotPlan) -> dict[str, Any]:
    """Return the recommended file, adapted to forklifts, slow sources, its scanner and a zone."""
    tables = robot_file(robot.device, plan.hall.walls, plan.hall.shelves)
    command = tables["command"][0]
    command["input"]["nearest"].append("forklift")
    command["age_max_ms"] = max(command["age_max_ms"], round(robot.needed_age_s * 1_000))
    scanner = next((each for each in plan.observers if each.device == robot.device), None)
    if scanner and scanner.ahead_m:
        command["watched"]["view_deg"] = WATCHED_DEG[round(scanner.view_deg)]
    if len(plan.robots) == 1:
        command["watched"]["kinds"].remove("robot")
    if robot.zone:
        tables["floor"]["zones"] = {f"cell-{robot.device}": robot.zone.corners}
        tables["command"].append(
            {
                "topic": "robots/{device}/cell",
                "input": f"floor/map/zones.cell-{robot.device}.person",
                "curve": [[0, command["curve"][-1][1]], [1, 0.0]],
                **{key: command[key] for key in ("fallback", "age_max_ms", "safe")},
            }
        )
    return tables

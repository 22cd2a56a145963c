"""What the user of a simulated hall writes: the device.toml of each device, and the robots' speed policy."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    from sim.former_loop.plan import ObserverPlan, Plan, RobotPlan

SITE: Final = "hall"
FRAME: Final = "hall"
SENSOR: Final = "eye"
FULL_MPS: Final = 1.5
FALLBACK_MPS: Final = 0.5
"""Well above what the tolerances allow a waiting robot, so that a fallback which starts it is noticed."""
STOP_M: Final = 1.5
SLOW_M: Final = 3.5
RANGE_M: Final = 4.0
"""The range of the model's input and of `watched`."""
PAUSE_M: Final = 2.5
RESUME_M: Final = 3.0


def speed_for(distance_m: float) -> float:
    """Return the speed that the model gives if the nearest object is at this distance."""
    return FULL_MPS * min(max((distance_m - STOP_M) / (SLOW_M - STOP_M), 0.0), 1.0)


def drive_topic(robot: str) -> str:
    """Return the topic that a robot's drive obeys."""
    return f"robots/{robot}/speed"


def device_toml(plan: Plan, device: str) -> dict[str, Any]:
    """Return the tables of a device."""
    floor: dict[str, Any] = {"frame": FRAME}
    tables = {"device": device, "site": SITE, "floor": floor}
    if knows_shelves(plan, device):
        floor["walls"] = plan.hall.walls.corners
        floor["solid"] = [shelf.corners for shelf in plan.hall.shelves]
    for observer in plan.observers:
        if observer.device == device:
            floor["observers"] = {SENSOR: _observer_table(observer)}
            if observer.pose:
                floor["pose"] = observer.pose
    for robot in plan.robots:
        if robot.device == device:
            floor["pose"] = "pose"
            if plan.has_guards:
                floor["body"] = {"kind": "robot"}
            tables |= (
                _rule_tables(robot) if robot.control == "rule" else _command_tables(plan, robot)
            )
    return tables


def knows_shelves(plan: Plan, device: str) -> bool:
    """Return whether a device has `walls` and `solid`."""
    return any(each.device == device and each.is_watched for each in plan.robots) or any(
        each.device == device and each.coverage == "shadowed" for each in plan.observers
    )


def _observer_table(observer: ObserverPlan) -> dict[str, Any]:
    table: dict[str, Any] = {}
    if not observer.is_camera:
        table["kinds"] = ["person" if observer.is_renamed else observer.word, *observer.kinds[1:]]
    if observer.is_renamed:
        table["rename"] = {observer.word: "person"}
    # A camera states a nominal view itself, since its calibration knows nothing of shelves.
    if observer.coverage == "shadowed" or (
        observer.coverage == "nominal" and not observer.is_camera
    ):
        table |= {"range_m": observer.range_m, "view_deg": observer.view_deg}
    return table


def _rule_tables(robot: RobotPlan) -> dict[str, Any]:
    rule = {
        "name": f"pause-{robot.device}",
        "when": f"floor/{FRAME}/nearest.person.distance_m",
        "below": PAUSE_M,
        "until": RESUME_M,
        "pause_s": 0,
        "publish": [{"topic": drive_topic(robot.device), "on": 0, "off": FULL_MPS}],
    }
    return {"rule": [rule]}


def has_curve(plan: Plan, robot: RobotPlan) -> bool:
    """Return whether a robot's command has a curve: in place of a quick model of one object that never fails."""
    may_fail = any(each.kind.startswith("model-") for each in plan.faults)
    is_simple = robot.control != "rule" and robot.rows == 1 and robot.inference_s < 0.05
    return plan.has_guards and is_simple and not may_fail


def _command_tables(plan: Plan, robot: RobotPlan) -> dict[str, Any]:
    sector = {"range_m": RANGE_M, "view_deg": robot.view_deg} if plan.has_guards else {}
    near = {
        "nearest": robot.rows,
        "kinds": list(robot.kinds),
        "of": ["x", "y", "present"],
        **sector,
    }
    command: dict[str, Any] = {
        "topic": drive_topic("{device}" if plan.has_guards else robot.device),
        "min": 0.0,
        "max": FULL_MPS,
        "fallback": FALLBACK_MPS,
        "age_max_ms": round(robot.age_max_s * 1_000),
        "requires": [f"{device}/{SENSOR}" for device in robot.requires],
    }
    if robot.is_safe:
        command["safe"] = "low"
    if robot.is_watched:
        is_detected = any(set(robot.kinds) <= set(each.kinds) for each in plan.observers)
        command["watched"] = sector if is_detected else {**sector, "kinds": ["person", "forklift"]}
    if has_curve(plan, robot):
        command["input"] = {"nearest": list(robot.kinds), "view_deg": robot.view_deg}
        command["curve"] = [[STOP_M, 0], [SLOW_M, FULL_MPS], [RANGE_M, FULL_MPS]]
        return {"command": [command]}
    model = {"name": "speed", "unsigned": True, "inputs": {"near": near}}
    return {"model": model, "command": [command]}

"""The parts of `together`: each starts its own devices, and adds its figures to the result."""

from __future__ import annotations

import asyncio
import os
import signal
import time
from typing import TYPE_CHECKING, Any, Final

from bench.common.cores import reserve_core
from bench.common.figures import percentile, ratio
from bench.common.tcp_proxy import TcpProxy
from bench.models.tflite_file import dense
from bench.together.sharing_device import SITE
from flockmq.models.packing.builder import VersionDescription, pack
from flockmq_agent.models.manifest import (
    RolloutPolicy,
    encode_manifest,
    manifest_from_draft,
)
from flockmq_agent.models.packages.package import write_package
from flockmq_agent.models.packages.package_folder import PackageFolder
from flockmq_broker.base.runtime.wall_clock import wall_ms
from flockmq_broker.security.identity.limits import DAY_MS
from flockmq_broker.security.signing.model_envelope import write_envelope

if TYPE_CHECKING:
    from bench.common.processes import Processes, RoleProcess
    from bench.common.result import BenchResult
    from flockmq_agent.models.manifest import Draft

__all__ = ["balance", "guests", "killed", "programs", "round_trip", "stages", "student", "votes"]

DEVICE: Final = "bench.together.sharing_device:SharingDevice"
FORECASTER: Final = "forecaster"
STUDENT: Final = "forecaster-small"
REQUEST_VALUES: Final = 3_000
"""Values in a request: 12 KB as float32."""
ANSWER_VALUES: Final = 16
QUICK_MS: Final = 20
"""Duration of an inference on the faster of two remote workers."""
NAME: Final = "dense"
PATIENT_MS: Final = 60_000
"""A deadline that no answer misses, however busy the machine is."""


class Fleet:
    """Devices that are linked in a chain or to the first one."""

    def __init__(self, processes: Processes) -> None:
        self._processes = processes
        self.devices: dict[str, RoleProcess] = {}
        self._publisher: RoleProcess | None = None

    async def add(
        self, name: str, *, at: str = "", port: int | None = None, **settings: Any
    ) -> RoleProcess:
        """Start a device, and link it to the device `at`, optionally through a proxy's `port`."""
        state = str(self._processes.directory(name) / "state")
        device = await self._processes.start_role(
            name, DEVICE, device=name, state=state, **settings
        )
        self.devices[name] = device
        if self._publisher is None and settings["model"] is not None:
            self._publisher = device
        if at:
            to = port or self.devices[at].opened["mqtt"]
            await device.ask("dial", neighbours=[[at, to]])
        return device

    async def publish(self, draft: Draft, through: RoleProcess | None = None) -> None:
        """Publish a version through a device with this model; by default the first one."""
        now_ms = wall_ms()
        manifest = manifest_from_draft(
            draft, site=SITE, counter=1, made_ms=now_ms, expires_ms=now_ms + DAY_MS
        )
        payload = write_envelope(encode_manifest(manifest)).decode()
        publisher = through or self._publisher
        assert publisher is not None, "one device follows the model itself"
        await publisher.ask("publish_model", manifest=payload)


def _dense(processes: Processes) -> tuple[Draft, str]:
    """Create a model with an input of 12 KB. Return its description, and the folder that it is in."""
    described = VersionDescription(NAME, "1", "a benchmark", RolloutPolicy(), 0.0, 1.0, 1, None)
    draft, contents = pack(described, [("network", dense(REQUEST_VALUES, ANSWER_VALUES, 1))])
    folder = processes.directory("models")
    write_package(folder / NAME, draft, contents)
    return draft, str(folder)


def _shipped(name: str = FORECASTER, version: str = "2") -> Draft:
    return PackageFolder().package(name, version).draft


async def round_trip(processes: Processes, result: BenchResult, *, count: int) -> None:
    """Compare a request to a neighbour's worker, without the inference itself, with gRPC on a plain socket."""
    draft, folder = _dense(processes)
    fleet = Fleet(processes)
    helper = await fleet.add("helper", model=NAME, directory=folder, share={})
    caller = await fleet.add("caller", at="helper", model=NAME, directory=folder, ask={})
    await fleet.publish(draft)
    await caller.ask("offered", name=NAME, devices=["helper"])
    start, answer_bytes = processes.start_role, 4 * ANSWER_VALUES
    peer = await start("peer", "bench.together.grpc_peer:GrpcPeer", answer_bytes=answer_bytes)
    asks = await start("asks", "bench.together.grpc_peer:GrpcCaller", port=peer.opened)
    took: dict[str, list[float]] = {"flockmq": [], "gRPC": []}
    sent = {"count": count // 5, "request_bytes": 4 * REQUEST_VALUES}
    for _ in range(5):  # in turns, since the machine's speed varies
        asked = await caller.ask("ask", count=count // 5, interval_ms=0)
        took["flockmq"] += await _without_inference(asked["took_ms"], helper, result)
        took["gRPC"] += await asks.ask("ask", **sent)
    for name, values in took.items():
        result.add(name, p50_ms=percentile(values, 50), p99_ms=percentile(values, 99))
    for percent in (50, 99):
        ours, theirs = (percentile(took[name], percent) for name in ("flockmq", "gRPC"))
        result.ratios[f"round_trip_p{percent}_vs_grpc"] = ratio(ours, theirs)


async def _without_inference(
    took_ms: list[float], worker: RoleProcess, result: BenchResult
) -> list[float]:
    """Subtract from each request the time of its inference inside the worker."""
    invoked_ms = await worker.ask("invoked")
    if len(invoked_ms) != len(took_ms):
        result.problems.append(f"{len(invoked_ms)} inferences for {len(took_ms)} requests")
    return [took - invoked for took, invoked in zip(took_ms, invoked_ms, strict=False)]


async def stages(
    processes: Processes, result: BenchResult, *, count: int, delay_ms: float = 0
) -> None:
    """Run the forecaster in stages on a camera, a gateway and a traffic light, ten times a second."""
    proxies = []
    fleet = Fleet(processes)

    async def port_of(name: str) -> int:
        to: int = fleet.devices[name].opened["mqtt"]
        if not delay_ms:
            return to
        proxies.append(TcpProxy(to, delay_ms / 1000))
        await proxies[-1].start()
        return proxies[-1].port

    def part(stage: str) -> dict[str, Any]:
        return {"model": None, "share": {"models": [f"{FORECASTER}/{stage}"], "unsigned": True}}

    light = await fleet.add("light", **part("forecast"))
    gateway = await fleet.add("gateway", at="light", port=await port_of("light"), **part("encode"))
    asks = {"stages": ["see"], "decide_at": "light", "deadline_ms": PATIENT_MS}
    port = await port_of("gateway")
    camera = await fleet.add("camera", at="gateway", port=port, model=FORECASTER, ask=asks)
    await fleet.publish(_shipped())
    await gateway.ask("offered", name=f"{FORECASTER}-forecast", devices=["light"])
    await camera.ask("offered", name=f"{FORECASTER}-encode", devices=["gateway"])
    await camera.ask("decide", count=20, interval_ms=100)
    await light.ask("decided")
    sent = [await each.ask("bytes_out") for each in (camera, gateway)]
    begun_s = time.monotonic()
    asked = await camera.ask("decide", count=count, interval_ms=100)
    took_s = time.monotonic() - begun_s
    rates = [
        (await each.ask("bytes_out") - before) * 8 / took_s / 1e6
        for each, before in zip((camera, gateway), sent, strict=True)
    ]
    latencies = await light.ask("decided")
    for proxy in proxies:
        await proxy.close()
    system = "three stages, 20 ms a link" if delay_ms else "three stages"
    p50_ms, p99_ms = percentile(latencies, 50), percentile(latencies, 99)
    result.add(system, p50_ms=p50_ms, p99_ms=p99_ms, mbps=max(rates))
    missing = count - asked["by"].get("light", 0)
    if missing:
        result.problems.append(
            f"{system}: {missing} of {count} answers did not come from the light"
        )
    if delay_ms:
        result.ratios["stages_far_p99_ms"] = p99_ms
        return
    result.ratios |= {
        "stages_p50_ms": p50_ms,
        "stages_p99_ms": p99_ms,
        "stages_mbps": max(rates),
        "stages_different": asked["by"].get("different", 0),
    }


async def killed(processes: Processes, result: BenchResult, *, count: int) -> None:
    """Kill the device that answers, at 20 requests a second."""
    fleet = Fleet(processes)
    helper = await fleet.add("quick", model=FORECASTER, share={})
    await fleet.add("slow", at="quick", model=FORECASTER, share={}, slow_ms=20.0)
    asks = {"deadline_ms": 100}
    caller = await fleet.add("caller", at="slow", model=FORECASTER, ask=asks, own_slow_ms=50.0)
    await caller.ask("dial", neighbours=[["quick", helper.opened["mqtt"]]])
    await fleet.publish(_shipped())
    await caller.ask("offered", name=FORECASTER, devices=["quick", "slow"])
    await caller.ask("decide", count=20, interval_ms=50)
    deciding = asyncio.ensure_future(caller.ask("decide", count=count, interval_ms=50))
    await asyncio.sleep(count * 0.05 / 3)
    os.kill(helper.pid, signal.SIGKILL)
    killed_s = time.monotonic()
    asked = await deciding
    result.add("helper killed", longest_ms=max(asked["took_ms"]), answered=len(asked["took_ms"]))
    result.ratios["killed_longest_ms"] = max(asked["took_ms"])
    result.ratios["killed_unanswered"] = count - len(asked["took_ms"])
    late = await caller.ask("sent_to", device="quick", after_s=killed_s + 1)
    result.ratios["killed_asked_after_1_s"] = late


async def balance(processes: Processes, result: BenchResult, *, count: int) -> None:
    """Let five callers share two remote workers, of which one is three times as fast."""
    fleet = Fleet(processes)
    await fleet.add("quick", model=FORECASTER, share={"waiting_max": 16}, slow_ms=QUICK_MS)
    await fleet.add(
        "slow", at="quick", model=FORECASTER, share={"waiting_max": 16}, slow_ms=3 * QUICK_MS
    )
    callers = [
        await fleet.add(f"caller-{number}", at="quick", model=FORECASTER, ask={})
        for number in range(5)
    ]
    await fleet.publish(_shipped())
    for caller in callers:
        await caller.ask("offered", name=FORECASTER, devices=["quick", "slow"])
    # All callers stop together: one that went on alone would keep only one remote worker busy.
    sent = {"count": count * 1_000 // QUICK_MS, "interval_ms": 0, "seconds": count}
    asked = await asyncio.gather(*(caller.ask("ask", **sent) for caller in callers))
    served, ran_ms = (
        {name: sum(each[what].get(name, 0) for each in asked) for name in ("quick", "slow")}
        for what in ("by", "ran_ms")
    )
    result.add("five callers", **served)
    # The load is proportional to the speeds if both workers are busy for the same time.
    result.ratios["load_off_speed"] = abs((ratio(ran_ms["quick"], ran_ms["slow"]) or 0) - 1)


async def votes(processes: Processes, result: BenchResult, *, count: int) -> None:
    """Let three devices vote, one of which gives wrong answers."""
    fleet = Fleet(processes)
    await fleet.add("honest", model=FORECASTER, share={})
    await fleet.add("liar", at="honest", model=FORECASTER, share={}, lies=True)
    asks = {"voters": 3, "deadline_ms": 1_000}
    caller = await fleet.add("caller", at="honest", model=FORECASTER, ask=asks)
    await fleet.publish(_shipped())
    await caller.ask("offered", name=FORECASTER, devices=["honest", "liar"])
    asked = await caller.ask("decide", count=count, interval_ms=5)
    report = (await caller.ask("report"))["helpers"]
    result.ratios["votes_wrong"] = asked["by"].get("wrong", 0)
    result.ratios["votes_honest_blamed"] = report["honest"]["wrong"]
    if not report["liar"]["wrong"]:
        result.problems.append("the device with wrong answers was not noticed")


async def student(processes: Processes, result: BenchResult, *, count: int) -> None:
    """Let a small forecaster answer, and offload its least certain inputs to the large one."""
    fleet = Fleet(processes)
    helper = await fleet.add("helper", model=FORECASTER, share={})
    asks = {"teacher": FORECASTER, "deadline_ms": 1_000}
    caller = await fleet.add(
        "j-1-1",
        at="helper",
        model=STUDENT,
        ask=asks,
        features="flockmq.features.junctions.forecast:make",
    )
    await fleet.publish(_shipped())
    await fleet.publish(_shipped(STUDENT, "1"), through=caller)
    await helper.ask("offered", name=FORECASTER, devices=[])
    await caller.ask("offered", name=FORECASTER, devices=["helper"])
    teacher = await helper.ask("forecast", every_s=count)
    found = await caller.ask("forecast", every_s=count)
    asked = found["kinds"].get("full", 0) / sum(found["kinds"].values())
    result.add("large forecaster", mean_error=teacher["error"], asked=1.0)
    result.add("small one first", mean_error=found["error"], asked=asked)
    result.ratios["student_quality"] = ratio(teacher["error"], found["error"])
    result.ratios["student_asked"] = asked


async def guests(processes: Processes, result: BenchResult, *, count: int) -> None:
    """Compare a device's decision and obstacle latencies with and without offloaded requests from others."""
    fleet = Fleet(processes)
    helper = await fleet.add("helper", model=FORECASTER, share={}, ask={})
    reporter = await fleet.add("reporter", at="helper", model=FORECASTER, ask={})
    caller = await fleet.add("caller", at="helper", model=FORECASTER, ask={})
    await fleet.publish(_shipped())
    for each in (reporter, caller):
        await each.ask("offered", name=FORECASTER, devices=["helper"])
    caller.lower_priority()  # not the reporter, whose delays would count
    await helper.ask("offered", name=FORECASTER, devices=[])
    reserve_core(helper.pid, [reporter.pid, caller.pid])
    found: dict[str, tuple[list[float], list[float]]] = {"quiet": ([], []), "busy": ([], [])}
    for name in ["quiet", "busy"] * 3:  # in turns, since the machine's speed varies
        others = (
            [caller.ask("ask", count=count, interval_ms=10)] if name == "busy" else []
        )  # a hundred requests a second
        decided, *_ = await asyncio.gather(
            helper.ask("decide", count=count // 2, interval_ms=20),
            reporter.ask("report_obstacles", count=count // 2, interval_ms=20),
            *others,
        )
        found[name][0].extend(decided["took_ms"])
        found[name][1].extend(await helper.ask("obstacle_latencies"))
    for index, what in enumerate(("decisions", "messages")):
        quiet, busy = (percentile(found[name][index], 99) for name in ("quiet", "busy"))
        result.add(f"a helper's {what}", quiet_p99_ms=quiet, busy_p99_ms=busy)
        result.ratios[f"guests_{what}_p99"] = ratio(busy, quiet)


async def programs(processes: Processes, result: BenchResult, *, count: int) -> None:
    """Compare requests of a program, over HTTP and gRPC, with the same inference on the device."""
    draft, folder = _dense(processes)
    fleet = Fleet(processes)
    device = await fleet.add("device", model=NAME, directory=folder, share={}, ask={})
    await fleet.publish(draft)
    await device.ask("offered", name=NAME, devices=[])
    program = await processes.start_role(
        "program", "bench.together.program:Program", model=NAME, **device.opened
    )
    took_ms: dict[str, list[float]] = {"http": [], "grpc": [], "local": []}
    for _ in range(5):  # in turns, since the machine's speed varies
        for over in ("http", "grpc"):
            took_ms[over] += await program.ask("infer", over=over, count=count // 5)
        local = await device.ask("decide", count=count // 5, interval_ms=2)
        took_ms["local"] += local["took_ms"]
    http, grpc, own = (percentile(each, 50) for each in took_ms.values())
    figures = {"http_more_than_local_ms": http - own, "grpc_more_than_local_ms": grpc - own}
    result.add("a program", **figures)
    result.ratios |= figures

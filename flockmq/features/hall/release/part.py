"""The part that takes requests to release a robot, and emits a `ReleasedEvent` on that robot.

A program asks its own device on `local/flockmq/release`. An operator asks any device on `local/flockmq/release/{robot}`
or on the page, and that device calls the robot. The broker has checked the client's right by then, and has named the
client in the message. Only devices may call the robot's service, not their clients (`acl/permissions.py`).

The payload `all` says that the operator has checked the distant places, too. The answer lists what the robot has kept.

A request that names a lost robot ends that robot's last pose for the fleet, and nothing else. But a crashed client may
have sent both its poses and its obstacles. The robot's status then asks for a release while it still stands there, so
the first release ends only these obstacles.
"""

# ruff: noqa: D102 - `Part` documents the overridden methods

from __future__ import annotations

import asyncio
import time
from typing import TYPE_CHECKING, Annotated, Final

import msgspec
from msgspec.structs import replace

from flockmq.features.hall.release.payloads import asks_for_release
from flockmq_agent.contract.local_topics import RELEASED_TOPIC
from flockmq_agent.contract.payloads.release import LISTED_OBJECTS_MAX, ReleaseAnswer
from flockmq_agent.core.parts.base import Part
from flockmq_agent.core.parts.events import ReleasedEvent
from flockmq_agent.world.floor.cautious import detected_place
from flockmq_broker.api.errors import CallError, CallTimeout, Refused
from flockmq_broker.api.mqtt import read_sender
from flockmq_broker.api.runtime import get_logger
from flockmq_broker.api.topics import RELEASE_SERVICE, RELEASE_TOPIC, robot_to_release

if TYPE_CHECKING:
    from flockmq_agent.core.parts.base import Listeners, PartTasks
    from flockmq_agent.core.parts.context import PartContext
    from flockmq_broker.api.node import Request
    from flockmq_broker.api.topics import Delivered

logger = get_logger(__name__)

CALL_S: Final = 3.0
"""A request that has not reached the robot by then is dropped, since the operator's check of its way is outdated."""
WAITING_MAX: Final = 256
"""Requests that arrive within one turn, such as a script's for all robots of a hall. Further ones are dropped."""


class _Call(msgspec.Struct):
    by: Annotated[str, msgspec.Meta(max_length=1_000)]
    is_everywhere: bool = False
    is_lost: bool = False
    """Whether the robot's poses have stopped, so that the request is for it only if it keeps abandoned obstacles."""


class ReleasePart(Part):
    """Releases this device, and passes on the requests of its clients for other devices."""

    def __init__(self, context: PartContext) -> None:
        config = context.config
        self._node, self._calls, self._emit = context.node, context.calls, context.parts.emit
        self._world, self._floor = context.world, context.world.floor_state
        self._can_be_blocked = config.is_robot or config.keeps_lost_robots
        self._waiting: asyncio.Queue[tuple[str, _Call]] = asyncio.Queue(WAITING_MAX)
        self._last_ignored: tuple[str, bytes] | None = None

    def listens(self) -> Listeners:
        return {f"{RELEASE_TOPIC}/#": self._on_request}

    async def start(self) -> None:
        self._calls.serve(RELEASE_SERVICE, self._serve)

    def runs(self) -> PartTasks:
        return {"releases": self._pass_on}

    async def request(self, robot: str, by: str, *, is_everywhere: bool = False) -> ReleaseAnswer:
        """Release a device of the site for a client whose right was checked."""
        word = "all" if is_everywhere else "now"
        locally = f"run `flockmq pub {RELEASE_TOPIC} {word}` on that device"
        try:
            return await self._release_by_name(robot, _Call(by, is_everywhere))
        except CallTimeout:
            problem = f"{robot} does not answer, and may or may not be released; see `flockmq status`, or {locally}"
        except (CallError, Refused, ValueError) as error:
            problem = f"{robot} was not released ({error}); check its name in `flockmq status`, or {locally}"
        return ReleaseAnswer(robot, problem)

    async def _release_by_name(self, robot: str, call: _Call) -> ReleaseAnswer:
        self._world.expire_until(time.monotonic_ns())
        is_up, pose = self._is_up(robot), self._floor.last_poses.of(robot)
        if pose is None or (is_up and (pose.has_ended or call.is_everywhere)):
            return await self._ask(robot, call)
        try:
            if is_up and (answer := await self._ask(robot, replace(call, is_lost=True))).keeps_pose:
                return answer
        except CallError:
            if self._is_up(robot):  # the request may be for its obstacles, while it stands there
                raise
        self._floor.last_poses.end(robot)
        x, y = pose.track.position
        place = f"({x:z.1f}, {y:z.1f})"
        logger.info("%s: its last pose at %s was released by %s", robot, place, call.by)
        return ReleaseAnswer(robot, forgotten=place)

    def _is_up(self, robot: str) -> bool:
        alive = self._world.snapshot().alive(time.monotonic_ns())
        return robot == self._node.device or robot in alive

    async def _ask(self, robot: str, call: _Call) -> ReleaseAnswer:
        payload = msgspec.json.encode(call)
        reply = await self._calls.call(robot, RELEASE_SERVICE, payload, timeout=CALL_S)
        return replace(msgspec.json.decode(reply, type=ReleaseAnswer), device=robot)

    def _on_request(self, message: Delivered, _: object) -> None:
        if message.rebuild:
            return
        robot = robot_to_release(message.topic)
        if not robot and message.topic != RELEASE_TOPIC:
            return
        call = _Call(_sender_of(message), message.payload.strip() == b"all")
        if not _is_request(message, robot):
            self._ignore(message, call.by)
        elif not robot:
            self._release(call)
        elif not self._waiting.full():
            self._waiting.put_nowait((robot, call))

    def _ignore(self, message: Delivered, by: str) -> None:
        """Log a message that releases nothing, unless it repeats the last one."""
        ignored = message.topic, message.payload[:40]
        if ignored != self._last_ignored:
            logger.warning(
                "%s: %r by %s releases nothing; publish `now` as a new message",
                *ignored,
                by,
            )
        self._last_ignored = ignored

    async def _pass_on(self) -> None:
        """Handle requests at once, so that an unreachable robot delays no other. `RpcEndpoint` limits their number."""
        async with asyncio.TaskGroup() as requests:
            while True:
                requests.create_task(self._answer(*await self._waiting.get()))

    async def _answer(self, robot: str, call: _Call) -> None:
        answer = await self.request(robot, call.by, is_everywhere=call.is_everywhere)
        self._node.publish_nowait(RELEASED_TOPIC, msgspec.json.encode(answer))

    def _serve(self, request: Request) -> bytes:
        call = msgspec.json.decode(request.payload, type=_Call)
        return msgspec.json.encode(
            self._release(replace(call, by=f"{call.by} at {request.sender}"))
        )

    def _release(self, call: _Call) -> ReleaseAnswer:
        device = self._node.device
        if not self._can_be_blocked:
            return ReleaseAnswer(
                device, f"{device} has no command and keeps no lost objects; name the robot"
            )
        if call.is_lost and not self._world.own_programs.has_pinned:
            return ReleaseAnswer(device)
        logger.info("%s: released by %s", device, call.by)
        self._emit(ReleasedEvent(call.by, call.is_everywhere))
        places = (
            (lost.track.kind, *detected_place(lost.track)) for lost in self._floor.lasting_lost()
        )
        remaining = sorted({f"a {kind} at ({x:z.1f}, {y:z.1f})" for kind, x, y in places})
        answer = ReleaseAnswer(
            device,
            kept=tuple(remaining[:LISTED_OBJECTS_MAX]),
            kept_count=len(remaining),
            keeps_pose=call.is_lost,
        )
        if remaining:
            logger.info("%s", answer.kept_text)
        return answer


def _is_request(message: Delivered, robot: str) -> bool:
    if message.via and message.retained:  # a bridge fetches it again at each connection
        return False
    return (
        message.payload.strip() in {b"now", b"all"} if robot else asks_for_release(message.payload)
    )


def _sender_of(message: Delivered) -> str:
    if message.via:
        return "a client of a bridged broker"
    return read_sender(message.properties) or "a program of the device"

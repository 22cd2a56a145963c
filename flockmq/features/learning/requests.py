"""MQTT interface for teaching labels, used by `flockmq model teach`, buttons and Node-RED.

Local clients publish either a bare label or a JSON `TeachingRequest` on TEACH_TOPIC. The answer, with the same `id`, is
published on TAUGHT_TOPIC.
"""

from __future__ import annotations

import asyncio
from codecs import BOM_UTF8
from typing import TYPE_CHECKING, Annotated, Final

import msgspec
from msgspec import Meta

from flockmq.features.learning.learner import SECONDS
from flockmq_agent.contract.errors import NotTaught
from flockmq_agent.contract.local_topics import TAUGHT_TOPIC

if TYPE_CHECKING:
    from flockmq.features.learning.learner import Learner
    from flockmq_agent.core.parts.local_device import LocalDevice
    from flockmq_agent.inference.local.learner_interface import TeachingResult

WAITING_MAX: Final = 16
"""Maximum number of requests that wait for the disk. A person teaches one label at a time. An estimate."""


class _Identified(msgspec.Struct, frozen=True, kw_only=True):
    id: Annotated[str, Meta(max_length=64)] = ""
    """A correlation id that the caller chooses; the answer repeats it."""


class TeachingRequest(_Identified, frozen=True, kw_only=True):
    """A request to learn or to forget a label."""

    label: str
    seconds: float = SECONDS
    """Length of the recent period from which examples are taken."""
    by: str = ""
    """The teacher's name."""
    forget: bool = False


class TeachingAnswer(msgspec.Struct, frozen=True, kw_only=True):
    """The answer to a `TeachingRequest`."""

    id: str
    label: str = ""
    """The label; empty if the request failed."""
    examples: int = 0
    """Number of examples that were learnt or forgotten."""
    moved_from: str | msgspec.UnsetType = msgspec.UNSET
    """The label that these readings had until now, if there was no reading without one."""
    problem: str = ""
    """Why the request failed; empty on success."""


class TeachingRequests:
    """Handles the teaching requests to one device.

    Args:
        learner: The device's learner.
        local_device: This device.
    """

    def __init__(self, learner: Learner, local_device: LocalDevice) -> None:
        self._learner = learner
        self._local_device = local_device
        self._tasks: set[asyncio.Task[None]] = set()

    def take(self, payload: bytes) -> None:
        """Parse a request, and handle it in a background task."""
        try:
            request = read_request(payload)
        except ValueError as error:
            self._refuse(_id_in(payload), f"the request is invalid: {error}")
            return
        if len(self._tasks) >= WAITING_MAX:
            self._refuse(request.id, "too many people are teaching at once; try again")
            return
        task = asyncio.create_task(self._handle(request))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def close(self) -> None:
        """Wait for the requests in progress."""
        await asyncio.gather(*self._tasks, return_exceptions=True)

    async def _handle(self, request: TeachingRequest) -> None:
        try:
            done = await self._do(request)
        except NotTaught as error:
            self._refuse(request.id, str(error))
        else:
            label, examples, moved_from = done
            self._answer(
                TeachingAnswer(
                    id=request.id,
                    label=label,
                    examples=examples,
                    moved_from=moved_from or msgspec.UNSET,
                )
            )

    async def _do(self, request: TeachingRequest) -> TeachingResult:
        if request.forget:
            return await self._learner.forget(request.label)
        return await self._learner.teach(request.label, request.seconds, request.by)

    def _refuse(self, request_id: str, problem: str) -> None:
        self._answer(TeachingAnswer(id=request_id, problem=problem))

    def _answer(self, answer: TeachingAnswer) -> None:
        self._local_device.publish_local(TAUGHT_TOPIC, msgspec.to_builtins(answer))


def read_request(payload: bytes) -> TeachingRequest:
    """Read a request. Raises ValueError."""
    text = payload.decode("utf-8-sig").strip()
    if text.startswith("{"):
        return msgspec.json.decode(text, type=TeachingRequest)
    if text.startswith('"'):  # Node-RED may send a text as JSON
        text = msgspec.json.decode(text, type=str)
    return TeachingRequest(label=text)


def _id_in(payload: bytes) -> str:
    """Return the id of an invalid request; empty if it has none."""
    try:
        return msgspec.json.decode(payload.removeprefix(BOM_UTF8), type=_Identified).id
    except ValueError:
        return ""

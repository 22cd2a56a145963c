"""Rolls models back from the live page of a device that has an operator identity (`operator` in `[http]`).

One rollback runs at a time, and only if the version that the page showed is still current. Otherwise a double click
would go back two versions. The page first asks for the version to go back to, so that the operator sees it.
A failure yields one line of text for the page and its journal. A rollback continues
if the browser disconnects. If the device stops, the version is published either completely or not at all.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Final, NamedTuple

from flockmq.models.publishing.node_access import NodeAccess
from flockmq.models.publishing.rollback import prepare_rollback, previous_version
from flockmq_agent.contract.errors import ModelMissing
from flockmq_broker.api.errors import FlockmqError
from flockmq_broker.api.runtime import cancel_and_wait
from flockmq_broker.api.topics import is_id

if TYPE_CHECKING:
    from collections.abc import Callable

    from aiohttp import web

    from flockmq.features.history.recent_events import EventJournal
    from flockmq.models.publishing.operator_identity import OperatorIdentity
    from flockmq_agent.core.parts.base import CurrentValues
    from flockmq_broker.api.node import BrokerNode

STOPPED: Final = "the device is stopping, and nothing was published"


class RollbackOutcome(NamedTuple):
    """The result of a rollback."""

    succeeded: bool
    text: str
    """One line for display."""


class RollbackRunner:
    """Runs the rollbacks of one device, one at a time.

    Args:
        node: The device's node.
        operator: The operator identity that signs.
        journal: Records the outcome of each rollback.
        current: Returns the values that the device makes for a new subscriber, given a filter.
    """

    def __init__(
        self,
        node: BrokerNode,
        operator: OperatorIdentity,
        journal: EventJournal,
        current: Callable[[str], CurrentValues],
    ) -> None:
        self._operator = operator
        self._journal = journal
        self._access = NodeAccess(node, operator.folder, current)
        self._task: asyncio.Task[RollbackOutcome] | None = None
        self._is_stopped = False

    async def target(self, model: str, replaces: str) -> RollbackOutcome:
        """Return the version that a rollback would go back to as the outcome's text, or why there is none."""
        try:
            await self._check(model)
            version = await previous_version(model, self._access, self._operator.folder, replaces)
        except (FlockmqError, OSError) as error:
            return RollbackOutcome(succeeded=False, text=str(error))
        return RollbackOutcome(succeeded=True, text=version)

    async def run(self, who: str, model: str, replaces: str, to: str) -> RollbackOutcome:
        """Publish an earlier version of a model.

        Args:
            who: The requester, for the journal.
            model: The model's name.
            replaces: The version that the page showed as current.
            to: The version that the page showed as the target.
        """
        problem = ""
        if self._is_stopped:
            problem = STOPPED
        elif self._task is not None and not self._task.done():
            problem = "another rollback is running; wait until it has finished"
        if problem:
            return self._note(who, model, RollbackOutcome(succeeded=False, text=problem))
        self._task = asyncio.create_task(self._run(who, model, replaces, to))
        return await asyncio.shield(self._task)

    async def stop(self, app: web.Application) -> None:
        """Cancel a rollback that has not begun to publish, or wait for one that has."""
        del app
        self._is_stopped = True
        await cancel_and_wait(self._task)

    async def _run(self, who: str, model: str, replaces: str, to: str) -> RollbackOutcome:
        try:
            outcome = RollbackOutcome(
                succeeded=True, text=await self._roll_back(model, replaces, to)
            )
        except asyncio.CancelledError:
            outcome = RollbackOutcome(succeeded=False, text=STOPPED)
        except (FlockmqError, OSError) as error:
            outcome = RollbackOutcome(succeeded=False, text=str(error))
        return self._note(who, model, outcome)

    async def _check(self, model: str) -> None:
        if not is_id(model):
            raise ModelMissing(f"{model[:32]!r} is not the name of a model")
        await asyncio.to_thread(self._operator.check)

    async def _roll_back(self, model: str, replaces: str, to: str) -> str:
        await self._check(model)
        prepared = await prepare_rollback(
            model, self._access, self._operator.folder, replaces=replaces
        )
        if (target := prepared.earlier.signed.manifest.version) != to:
            raise ModelMissing(
                f"the previous version of {model} is now {target} instead of {to[:64]}; check whether you still want "
                "to roll back"
            )
        publishing = asyncio.create_task(prepared.publish())
        try:
            _, lines = await asyncio.shield(publishing)
        except asyncio.CancelledError:
            _, lines = await publishing
        return "; ".join([f"version {to} is published", *lines[1:]])

    def _note(self, who: str, model: str, outcome: RollbackOutcome) -> RollbackOutcome:
        what = f"{model[:32]} back: {outcome.text}"
        if outcome.succeeded:
            self._journal.add("act", "note", f"{who} rolled {what}")
        else:
            self._journal.add("act", "bad", f"{who} tried to roll {what}")
        return outcome

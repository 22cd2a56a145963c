"""The fleet's authority and its operators. They run the code behind the commands, inside the device that they use."""

from __future__ import annotations

import asyncio
import json
from typing import TYPE_CHECKING, Final

from flockmq.cli.commands.fleet.authority import values_for
from flockmq.models.publishing.node_access import NodeAccess
from flockmq_agent.core.signed_documents.retained import fetch_retained
from flockmq_agent.core.signed_documents.signer import SIGNED_TOPICS, Signer
from flockmq_agent.fleet.settings.publishing import SettingChange, publish_setting
from flockmq_broker.base.runtime.wall_clock import wall_ms
from flockmq_broker.security.authority.certificate_authority import Authority
from flockmq_broker.security.identity.member import Role
from sim.lives.view import PREFIX, SITE

if TYPE_CHECKING:
    from pathlib import Path

    from sim.lives.board import Board

__all__ = ["Office"]

OPERATORS: Final = "desk", "fitter"


class Office:
    """Issues and revokes identities, and signs documents. In a fleet without identities, documents are unsigned."""

    def __init__(self, folder: Path, *, has_identities: bool) -> None:
        self._folder, self._has_identities = folder, has_identities
        self.operators = list(OPERATORS)
        self.revoked_s: dict[str, float] = {}
        """By the name of a device or an operator: when it was last revoked."""
        self.messenger: Board | None = None
        """The device through which the authority has last published."""
        if has_identities:
            Authority.create(folder, "fleet", wall_ms())
        for name in OPERATORS:
            self.issue(name, folder / name, Role.OPERATOR)

    def issue(self, name: str, folder: Path, role: Role = Role.DEVICE) -> None:
        """Do what `flockmq fleet issue` does."""
        if self._has_identities:
            with Authority.at(self._folder, wall_ms()) as authority:
                authority.create_identity_folder(folder, name, role, wall_ms())

    async def revoke(self, name: str, via: Board) -> None:
        """Do what `flockmq fleet revoke` does."""
        with Authority.at(self._folder, wall_ms()) as authority:
            authority.revoke(name, wall_ms())
        self.revoked_s[name] = asyncio.get_running_loop().time()
        await self.publish(via)

    async def replace_operator(self, name: str, successor: str, via: Board) -> None:
        """Revoke an operator, and appoint another."""
        await self.revoke(name, via)
        self.operators[self.operators.index(name)] = successor
        self.issue(successor, self._folder / successor, Role.OPERATOR)

    async def renew(self, name: str, via: Board) -> None:
        """Do what `flockmq fleet renew` does."""
        with Authority.at(self._folder, wall_ms()) as authority:
            authority.renew(name, wall_ms())
        await self.publish(via)

    async def rotate_key(self, via: Board) -> None:
        """Do what `flockmq fleet rotate-key` does."""
        with Authority.at(self._folder, wall_ms()) as authority:
            authority.rotate_key(wall_ms())
        await self.publish(via)

    async def publish(self, via: Board) -> None:
        """Do what `flockmq fleet publish` does."""
        self.messenger = via
        for topic, payload in values_for(self._folder, [SITE], wall_ms()).items():
            await via.publish(topic, payload, retain=True)

    async def change_setting(self, operator: str, via: Board, name: str, value: object) -> int:
        """Do what `flockmq setting set` does, and return the counter. Raises AgentError as that command fails."""
        change = SettingChange(name, json.dumps(value))
        return (
            await via.process.spawn(publish_setting(self._access(operator, via), change))
        ).counter

    async def publish_model(self, operator: str, via: Board, name: str, version: int) -> int:
        """Publish a manifest that names no files, and return its counter."""
        access, topic = self._access(operator, via), f"{PREFIX}/model/{name}"
        found = await via.process.spawn(fetch_retained(access, SIGNED_TOPICS))
        signer = Signer(access.identity, found.retained)
        counter = signer.highest_counter(topic) + 1
        manifest = {
            "site": SITE,
            "name": name,
            "version": str(version),
            "counter": counter,
            "made_ms": wall_ms(),
        }
        await via.publish(topic, signer.sign(topic, json.dumps(manifest).encode(), wall_ms()))
        return counter

    def _access(self, operator: str, via: Board) -> NodeAccess:
        identity = self._folder / operator if self._has_identities else None
        return via.read(lambda device: NodeAccess(device.node, identity))

"""Runs attacks through client connections. Attacks over a mesh link are in `dishonest_device.py`."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from bench.attackers import client_scripts
from bench.attackers.client_scripts import AttackTarget, without_valid_certificate
from bench.common.role import BenchRole

if TYPE_CHECKING:
    from collections.abc import Callable

    from bench.attackers.script_runner import ScriptRunner

__all__ = ["CLIENT_ATTACKS", "ClientAttacker"]

CLIENT_ATTACKS: Final[dict[str, Callable[[AttackTarget], ScriptRunner]]] = {
    "no attack": client_scripts.no_attack,
    "no certificate": without_valid_certificate(None, "mesh-e"),
    "another fleet": without_valid_certificate("spy", "mesh-spy"),
    "expired": without_valid_certificate("old", "mesh-old"),
    "revoked": without_valid_certificate("gone", "mesh-gone"),
    "connections": client_scripts.connections,
    "half open": client_scripts.half_open,
    "slow connect": client_scripts.slow_connect,
    "huge packets": client_scripts.huge_packets,
    "subscription bombs": client_scripts.subscription_bombs,
    "retained bombs": client_scripts.retained_bombs,
    "names": client_scripts.names,
    "never reads": client_scripts.never_reads,
}


class ClientAttacker(BenchRole):
    """Runs one attack of CLIENT_ATTACKS."""

    async def open(self, *, attack: str, target: list[Any]) -> None:
        """Prepare the attack; nothing is sent yet."""
        self._runner = CLIENT_ATTACKS[attack](AttackTarget(*target))

    async def attack(self, *, seconds: float) -> dict[str, Any]:
        """Attack; return the number of attempts, their errors, and the share of a core that was used."""
        share = self._runner.run(seconds)
        return {
            "attempts": self._runner.attempts,
            "errors": dict(self._runner.errors),
            "share": share,
        }

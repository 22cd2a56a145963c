"""Puts the site's halls into a world. A key of a hall's setting replaces that of `[floor]`."""

from __future__ import annotations

import math
from contextlib import suppress
from typing import TYPE_CHECKING

from flockmq_agent.contract.errors import SettingError
from flockmq_agent.contract.payloads.hall import HALL_PREFIX, HallPlan, SolidPlan, hall_setting
from flockmq_agent.core.config.tables.floor import FloorConfig
from flockmq_agent.world.floor.geometry import opened
from flockmq_agent.world.floor.hall import NO_HALL, Hall, Shelf
from flockmq_broker.api.security import ManifestSignatureError
from flockmq_broker.api.topics import classify, parse

if TYPE_CHECKING:
    from collections.abc import Iterable

    from flockmq_agent.core.signed_documents.selection import Document
    from flockmq_agent.world.reducer import World
    from flockmq_broker.api.topics import Delivered


def hall_in_force(floor: FloorConfig, plan: HallPlan, *, is_confirmed: bool = True) -> Hall:
    """Return the hall of a plan's frame on a device with this `[floor]`."""
    own = floor if floor.frame == plan.frame else FloorConfig()
    walls = own.walls if plan.walls is None else opened(plan.walls)
    solids = own.solid if plan.solid is None else plan.solid
    if is_confirmed and not (walls or solids or plan.zones):
        return NO_HALL
    shelves = [
        Shelf(opened(solid.outline), solid.height_m or math.inf)
        if isinstance(solid, SolidPlan)
        else Shelf(opened(solid))
        for solid in solids
    ]
    zones = {name: opened(outline) for name, outline in plan.zones.items()}
    return Hall(walls, shelves, zones, is_confirmed=is_confirmed)


class Halls:
    """The halls of one world.

    Args:
        world: Receives the halls.
        floor: The `[floor]` of the world's device, if it has one.
    """

    def __init__(self, world: World, floor: FloorConfig | None = None) -> None:
        self._world, self._floor = world, floor or FloorConfig()
        self._plans = {hall_setting(self._floor.frame): HallPlan(self._floor.frame)}
        """By the name of a setting: its last plan."""
        self._received: dict[str, dict[str, Document]] = {}
        """By the name of a setting, and then by retained topic: the documents that `hear` has got."""

    def put(self, name: str, plan: HallPlan | None, *, is_confirmed: bool = True) -> None:
        """Apply the setting of this name; None if it has no value."""
        if plan is None and name in self._plans:
            plan = HallPlan(self._plans[name].frame)
        if plan is not None:
            self._plans[name] = plan
            hall = hall_in_force(self._floor, plan, is_confirmed=is_confirmed)
            self._world.floor_state.set_hall(plan.frame, hall)

    def hear(self, messages: Iterable[Delivered]) -> None:
        """Take the halls among messages, for a world that is no device's. The devices have checked their signatures."""
        for message in messages:
            if f"/{HALL_PREFIX}" in message.topic:
                self._hear(message.topic, message.payload)

    def _hear(self, topic: str, payload: bytes) -> None:
        from flockmq_agent.core.signed_documents.selection import read_document  # noqa: PLC0415 - few worlds have a hall
        from flockmq_agent.fleet.settings.hall_checks import checked_hall  # noqa: PLC0415 - few worlds have a hall
        from flockmq_agent.fleet.settings.setting import read_setting  # noqa: PLC0415 - few worlds have a hall
        from flockmq_agent.fleet.settings.unconfirmed import without_successor  # noqa: PLC0415 - few worlds have a hall

        site, name = self._world.site, topic.rpartition("/")[2]
        is_setting = classify(topic).name in {"setting", "unconfirmed-setting"}
        if not (is_setting and name.startswith(HALL_PREFIX) and parse(topic)["site"] == site):
            return
        received = self._received.setdefault(name, {})
        with suppress(SettingError, ManifestSignatureError):  # devices keep the old hall, too
            if payload:
                received[topic] = read_document(None, topic, payload)
            else:
                received.pop(topic, None)
            signed = received.get(f"flock/v1/{site}/setting/{name}")
            work = [document for document in received.values() if document != signed]
            confirmed = None if signed is None else signed.version
            shown = (
                without_successor(work, confirmed, (document.version for document in work))
                or signed
            )
            if shown is None:  # the mesh has dropped a revoked operator's setting
                self.put(name, self._plans.get(name), is_confirmed=False)
                return
            value = read_setting(shown.data).read()
            plan = None if value is None else checked_hall(name, value)
            self.put(name, plan, is_confirmed=shown is signed)

"""Saves zones and calibrations from the page, as settings of the device that they belong to.

    POST /page/save   changes keys of a camera's setting, or without `sensor` the zones of a floor

In a fleet with certificates, the identity that `operator` in `[http]` names signs them, and only an operator may use
it. No other setting can be changed here.
"""

from __future__ import annotations

import asyncio
import json
import shlex
from functools import cached_property
from typing import TYPE_CHECKING, Any

import msgspec
from aiohttp import web

from flockmq.features.http.client import client_of
from flockmq.features.http.page.requests import check_operator, check_read_access, read_query
from flockmq_agent.core.interfaces.commissioning import ZONES_SETTING, camera_setting
from flockmq_agent.core.interfaces.http_routes import RouteAccess
from flockmq_agent.fleet.settings.part import SettingsPart
from flockmq_broker.api.errors import FlockmqError
from flockmq_broker.api.topics import Id  # noqa: TC001 - msgspec reads the annotations

if TYPE_CHECKING:
    from flockmq.features.history.recent_events import EventJournal
    from flockmq.models.publishing.operator_identity import OperatorIdentity
    from flockmq_agent.core.interfaces.http_routes import HttpRoutes
    from flockmq_agent.core.parts.context import PartContext
    from flockmq_agent.core.signed_documents.access import FleetAccess


class _SaveRequest(msgspec.Struct, forbid_unknown_fields=True):
    device: Id
    values: dict[str, Any] | None
    """The keys to change; None returns to device.toml."""
    sensor: Id | None = None


class SaveRoute:
    """The route that saves.

    Args:
        context: The device's services.
        operator: The identity that signs, if the device has one.
        journal: Records who has saved.
    """

    def __init__(
        self, context: PartContext, operator: OperatorIdentity | None, journal: EventJournal
    ) -> None:
        self._context = context
        self._operator = operator
        self._journal = journal
        self._turn = asyncio.Lock()
        """Each change builds on the one before. The server's limit of connections bounds those that wait."""

    def add_to(self, routes: HttpRoutes) -> None:
        """Add the route."""
        routes.add("POST", "/page/save", self._save, access=RouteAccess.ACT)

    @cached_property
    def _access(self) -> FleetAccess:
        from flockmq.models.publishing.node_access import NodeAccess  # noqa: PLC0415 - few pages save

        identity = self._operator.folder if self._operator else None
        return NodeAccess(
            self._context.node, identity, self._context.parts.require(SettingsPart).current
        )

    async def _save(self, request: web.Request) -> web.Response:
        from flockmq.features.commissioning import save  # noqa: PLC0415 - few pages save
        from flockmq_agent.fleet.settings.publishing import SettingChange  # noqa: PLC0415 - few pages save

        client, ask = client_of(request), read_query(request, _SaveRequest)
        check_read_access(client)
        if request.query.get("site", "") not in {"", self._context.config.site}:
            raise web.HTTPNotFound(
                text="only the dashboard of a device in that site can save this setting\n"
            )
        name = ZONES_SETTING if ask.sensor is None else camera_setting(ask.sensor)
        value = json.dumps(ask.values)
        if self._context.tls is not None and self._operator is None:
            raise web.HTTPNotFound(
                text="this device has no operator key; set operator in [http], or run: "
                f"flockmq setting set {name} {shlex.quote(value)} --device {ask.device} --identity FOLDER\n"
            )
        if self._operator is not None:
            check_operator(client)
        try:
            async with self._turn:
                if self._operator is not None:
                    await asyncio.to_thread(self._operator.check)
                result = await save(self._access, SettingChange(name, value, device=ask.device))
        except (FlockmqError, OSError) as error:
            raise web.HTTPConflict(text=f"{error}\n") from None
        who = client.admitted.described("somebody on this device")
        self._journal.add("act", "note", f"{who} saved {name} of {ask.device}")
        return web.json_response(msgspec.to_builtins(result))

"""The live page's JSON API: queries about topics and readings, and operator actions.

    POST /page/topics   topics below a level, or matching a search text
    POST /page/value    the newest value of a topic
    POST /page/readings values in the readings of all devices
    POST /page/clients  the MQTT clients of this device
    POST /page/backlogs consumers with a backlog of messages, and those that have lost some
    POST /page/history  time series of values, with `[history]`
    POST /page/publish  publish a message, if the client may do so over MQTT
    POST /page/previous the version of a model that a rollback would go back to
    POST /page/rollback publish that version; operators only, and needs an operator identity here
    POST /page/drill    demo fault injection: kill a device, or cut the network; operators only

Each request has a JSON object as its body, because a topic may be too long for a URL. The first three may refer to a
remote site with `?site=north`. A failed request gets an error status and a plain-text reason.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated, TypeAlias, TypeVar

import msgspec
from aiohttp import web

from flockmq.features.history.limits import MINUTES_MAX, PATHS_MAX, POINTS_MAX
from flockmq.features.http.bodies import body_of
from flockmq.features.http.client import HttpClient, client_of
from flockmq.features.http.page.limits import PUBLISH_BYTES_MAX
from flockmq.features.http.page.queries import TopicsQuery, ValueQuery
from flockmq.features.http.page.readings import ReadingsQuery
from flockmq_agent.contract.operations import OperationMessage
from flockmq_agent.contract.pending_change import PendingChange
from flockmq_agent.core.interfaces.http_routes import RouteAccess
from flockmq_agent.world.decoding import decode_for_topic
from flockmq_agent.world.kinds.registry import MERGED_KINDS, PREFIX
from flockmq_broker.api.errors import PublishForbidden, Refused, StoreFailed
from flockmq_broker.api.mqtt import with_sender
from flockmq_broker.api.topics import (
    RELEASE_TOPIC,
    TopicError,
    check_topic_name,
    classify,
    has_records,
    is_operation,
    parse,
)

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from flockmq.features.history.recent_events import EventJournal
    from flockmq.features.history.recorder import HistoryRecorder
    from flockmq.features.http.page.other_sites import SitePage
    from flockmq.features.http.page.queries import SiteQueries
    from flockmq.features.http.page.rollbacks import RollbackOutcome, RollbackRunner
    from flockmq_agent.core.interfaces.http_routes import HttpRoutes
    from flockmq_agent.core.parts.base import Drills
    from flockmq_agent.world.reducer import World
    from flockmq_broker.api.node import BrokerNode

QueryT = TypeVar("QueryT")
Perform: TypeAlias = "Callable[[OperationMessage], Awaitable[None]]"


class _HistoryQuery(msgspec.Struct):
    """A query for time series of values."""

    paths: Annotated[tuple[str, ...], msgspec.Meta(max_length=PATHS_MAX)]
    """The paths of the values, such as `sensor/pump/motor/rms`."""
    minutes: Annotated[int, msgspec.Meta(ge=1, le=MINUTES_MAX)] = 24 * 60
    """How far to look back."""
    points: Annotated[int, msgspec.Meta(ge=1, le=POINTS_MAX)] = 24


class _PublishRequest(msgspec.Struct):
    """A request to publish a message."""

    topic: str
    payload: str = ""
    qos: int = 1
    retained: bool = False


class _PreviousQuery(msgspec.Struct):
    """A query for the version that a rollback would go back to."""

    model: str
    version: str
    """The current version, as the page shows it."""


class _RollbackRequest(_PreviousQuery):
    """A request to roll a model back."""

    to: str


class _DrillRequest(msgspec.Struct):
    """A request to inject a fault (a "drill") into a demo."""

    drill: str
    subject: str = ""
    """The device that the fault affects."""


class PageRequests:
    """Handles the API requests of all pages of one device.

    Args:
        node: The device's node.
        world: The device's world.
        answers: Answers queries about the device's own site.
        other_site: Returns the page of the remote site that a request selects, if any.
        journal: Records the actions of operators.
        drills: The fault injections that operators may request.
        rollbacks: Rolls models back; None if this device has no operator identity.
        recorder: The history of readings; None without `[history]`.
        perform: Applies an operation, or raises its refusal; None on a node without an agent.
    """

    def __init__(
        self,
        node: BrokerNode,
        world: World,
        answers: SiteQueries,
        other_site: Callable[[web.Request], SitePage | None],
        journal: EventJournal,
        drills: Drills,
        rollbacks: RollbackRunner | None = None,
        recorder: HistoryRecorder | None = None,
        perform: Perform | None = None,
    ) -> None:
        self._node = node
        self._world = world
        self._answers = answers
        self._other_site = other_site
        self._journal = journal
        self._drills = drills
        self._rollbacks = rollbacks
        self._recorder = recorder
        self._perform = perform

    def add_to(self, routes: HttpRoutes) -> None:
        """Add the routes."""
        routes.add("POST", "/page/topics", self._list_topics, access=RouteAccess.READ)
        routes.add("POST", "/page/value", self._show_value, access=RouteAccess.READ)
        routes.add("POST", "/page/readings", self._list_readings, access=RouteAccess.READ)
        routes.add("POST", "/page/backlogs", self._list_backlogs, access=RouteAccess.READ)
        routes.add("POST", "/page/clients", self._list_clients, access=RouteAccess.READ)
        routes.add("POST", "/page/history", self._show_history, access=RouteAccess.READ)
        routes.add(
            "POST",
            "/page/publish",
            self._publish,
            access=RouteAccess.PUBLISH,
            body_bytes_max=PUBLISH_BYTES_MAX,
        )
        routes.add("POST", "/page/previous", self._show_previous)
        routes.add("POST", "/page/rollback", self._roll_back)
        routes.add("POST", "/page/drill", self._drill)

    async def _list_topics(self, request: web.Request) -> web.Response:
        return await self._answer(request, TopicsQuery)

    async def _list_readings(self, request: web.Request) -> web.Response:
        return await self._answer(request, ReadingsQuery)

    async def _answer(
        self, request: web.Request, kind: type[TopicsQuery | ReadingsQuery]
    ) -> web.Response:
        answers, ask = self._query(request, kind)
        try:
            return _json(await answers.answer(ask))
        except TopicError as error:
            raise web.HTTPBadRequest(text=f"{error}\n") from None

    async def _show_value(self, request: web.Request) -> web.Response:
        answers, ask = self._query(request, ValueQuery)
        value = answers.value(ask)
        if value is not None:
            value["publishOn"] = _topic_that_changes(ask.topic, client_of(request))
        return _json(msgspec.json.encode(value))

    async def _list_backlogs(self, request: web.Request) -> web.Response:
        check_read_access(client_of(request))
        return _json(msgspec.json.encode(self._node.clients.statistics().log))

    async def _list_clients(self, request: web.Request) -> web.Response:
        check_read_access(client_of(request))
        return _json(
            msgspec.json.encode([row._asdict() for row in self._node.clients.list_clients()])
        )

    async def _show_history(self, request: web.Request) -> web.Response:
        answers, ask = self._query(request, _HistoryQuery)
        if answers is not self._answers:
            raise web.HTTPNotFound(text="only devices of that site record its readings\n")
        if self._recorder is None:
            raise web.HTTPNotFound(text="nothing is recorded; add [history] to device.toml\n")
        series = await self._recorder.read(ask.paths, ask.minutes, ask.points)
        return _json(msgspec.json.encode(series))

    def _query(self, request: web.Request, kind: type[QueryT]) -> tuple[SiteQueries, QueryT]:
        """Decode a query and find its site. A page must be open, because topics are collected only then."""
        check_read_access(client_of(request))
        other = self._other_site(request)
        answers = self._answers if other is None else other.answers
        if not answers.is_watched:
            raise web.HTTPConflict(
                text="this request works only while the dashboard is open; open the dashboard first\n"
            )
        return answers, read_query(request, kind)

    async def _publish(self, request: web.Request) -> web.Response:
        client, ask = client_of(request), read_query(request, _PublishRequest)
        try:
            check_topic_name(ask.topic, deletes=ask.retained and not ask.payload)
            if not client.may_publish(ask.topic):
                raise web.HTTPForbidden(
                    text=_refused(f"{client.name} may not publish on {ask.topic}")
                )
            self._check_payload(ask.topic, ask.payload.encode())
            if ask.topic.startswith(RELEASE_TOPIC):
                named = with_sender(b"", _described(client))
                self._node.publish_nowait(
                    ask.topic, ask.payload, qos=ask.qos, retained=ask.retained, properties=named
                )
            elif self._perform is not None and is_operation(ask.topic):
                # A published operation would be acknowledged while it waits, and its refusal shown to every user.
                await self._perform(OperationMessage(ask.topic, ask.payload.encode()))
            elif has_records(ask.topic):  # the node decides by the payload what a client may do
                self._node.ingress.client_publish(
                    ask.topic, ask.payload.encode(), ask.qos, retained=ask.retained
                )
                await self._node.committed()
            else:
                await self._node.publish(ask.topic, ask.payload, qos=ask.qos, retained=ask.retained)
        except ValueError as error:
            raise web.HTTPBadRequest(text=_refused(error)) from None
        except PublishForbidden as error:
            raise web.HTTPForbidden(text=_refused(error)) from None
        except Refused as error:
            raise web.HTTPServiceUnavailable(text=_refused(error)) from None
        except StoreFailed as error:
            doubt = PendingChange("the message", "check with its receivers").unknown(
                f"the device cannot store it: {error}"
            )
            self._note(client, f"may have published on {ask.topic[:200]}")
            raise web.HTTPServiceUnavailable(text=f"{doubt}\n") from None
        self._note(client, f"published on {ask.topic[:200]}")
        return web.Response(status=204)

    def _check_payload(self, topic: str, payload: bytes) -> None:
        """Raise ValueError for a message that devices would refuse, and then list as a problem for every user."""
        class_name, ids = classify(topic).name, parse(topic)
        if class_name in self._world.store.registers_by_class and ids["site"] == self._world.site:
            decode_for_topic(class_name, ids, payload)

    async def _show_previous(self, request: web.Request) -> web.Response:
        rollbacks, ask = self._rollbacks_for(request), read_query(request, _PreviousQuery)
        return _outcome(await rollbacks.target(ask.model, ask.version))

    async def _roll_back(self, request: web.Request) -> web.Response:
        rollbacks, ask = self._rollbacks_for(request), read_query(request, _RollbackRequest)
        who = _described(client_of(request))
        return _outcome(await rollbacks.run(who, ask.model, ask.version, ask.to))

    def _rollbacks_for(self, request: web.Request) -> RollbackRunner:
        """Return what rolls models back, if the sender of a request may use it."""
        client = client_of(request)
        check_read_access(client)
        if self._rollbacks is None:
            raise web.HTTPNotFound(
                text="this device has no operator key; use `flockmq model rollback`\n"
            )
        check_operator(client)
        return self._rollbacks

    async def _drill(self, request: web.Request) -> web.Response:
        client, ask = client_of(request), read_query(request, _DrillRequest)
        if ask.drill not in self._drills:
            raise web.HTTPNotFound(text="only demo devices support this request\n")
        self._drills[ask.drill](ask.subject)
        self._note(client, f"asked the demo to {ask.drill} {ask.subject[:32]}".strip())
        return web.Response(status=204)

    def _note(self, client: HttpClient, what: str) -> None:
        self._journal.add("act", "note", f"{_described(client)} {what}")


def _topic_that_changes(topic: str, client: HttpClient) -> str | None:
    """Return the topic on which a client can change a value: its own, or for a merged value that of additions."""
    kind, slash, _ = topic.removeprefix(PREFIX).partition("/")
    if topic.startswith(PREFIX) and kind in MERGED_KINDS and slash and not is_operation(topic):
        topic += "/add"
    return topic if client.may_publish(topic) else None


def _refused(reason: object) -> str:
    return f"Refused, and nothing has changed: {reason}\n"


def _described(client: HttpClient) -> str:
    """Describe the sender of a request, for the journal."""
    return client.admitted.described("somebody on this device")


def check_read_access(client: HttpClient) -> None:
    """Check that a client may read all topics.

    Raises:
        web.HTTPForbidden: Topic-access plugins restrict the client.
    """
    if not client.may_subscribe:
        raise web.HTTPForbidden(
            text="plugins of this device decide who may read which topic, but the dashboard shows them all; use MQTT\n"
        )


def check_operator(client: HttpClient) -> None:
    """Check that a client may act as an operator.

    Raises:
        web.HTTPForbidden: It may not.
    """
    check_read_access(client)
    if not client.is_operator:
        raise web.HTTPForbidden(
            text=f"{client.name} is not an operator; log in as a user with that role, "
            "which `flockmq user add NAME --role operator` gives on this device\n"
        )


def read_query(request: web.Request, kind: type[QueryT]) -> QueryT:
    """Decode the body of a request.

    Raises:
        web.HTTPBadRequest: The body is malformed.
    """
    try:
        return msgspec.json.decode(body_of(request), type=kind)
    except (ValueError, RecursionError) as error:  # msgspec's errors are ValueErrors
        raise web.HTTPBadRequest(text=f"the request is malformed: {error}\n") from None


def _outcome(outcome: RollbackOutcome) -> web.Response:
    if not outcome.succeeded:
        raise web.HTTPConflict(text=f"{outcome.text}\n")
    return _json(msgspec.json.encode(outcome.text))


def _json(body: bytes) -> web.Response:
    return web.Response(body=body, content_type="application/json")

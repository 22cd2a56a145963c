"""A dishonest device: a member of the fleet, with an identity and a link, that breaks the rules.

It does what an honest device does not: publishes under another device's name, publishes a model version, uses a clock
that is years ahead, and as a relay replays, alters and forges what others published. It is the project's own node; what
the node refuses to send is handed directly to the link. Its CPU time is limited as in `script_runner.py`.

Expects a link to the attacked device. If the link is closed because of what was sent, it comes up again like any other.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import time
from collections import deque
from typing import TYPE_CHECKING, Any, Final

import flockmq_broker.node.node as node_module
from bench.attackers.script_runner import CpuLimit
from bench.common.node_role import NodeRole
from bench.common.obstacle_updates import FORGED, SITE, updates
from flockmq_broker.base.runtime.wall_clock import wall_ms
from flockmq_broker.mesh.events import MeshFullError
from flockmq_broker.mesh.wire import frame
from flockmq_broker.mesh.wire.bundle import Message, encode_body
from flockmq_broker.mesh.wire.frame import NO_EXPIRY, InvalidFrameError
from flockmq_broker.mesh.wire.packing import unpack
from flockmq_broker.mesh.wire.tags import with_tag
from flockmq_broker.topics.contract import delivery_policy
from flockmq_broker.topics.topic_names import model_topic
from sim.publishing import grouped

if TYPE_CHECKING:
    from collections.abc import Callable

    from flockmq_broker.mesh.wire.bundle import Header

__all__ = ["DishonestDevice"]

AHEAD_MS: Final = 10 * 365 * 24 * 3_600_000
FORGED_LANE: Final = 9  # reliable, with the priority bulk
BATCH: Final = 16
"""Messages or records sent before the event loop runs again."""
BUNDLES_MAX: Final = 64
"""Number of bundles of other devices that a relay keeps."""


_Bundle = tuple["Header", bytes, bytes]


class DishonestDevice(NodeRole):
    """Runs a node that sends what no honest node would."""

    async def open(self, *, attack: str, victim: str, **settings: Any) -> int:
        """Start, and dial the attacked device."""
        self._step: Callable[[], None] = {
            "impersonation": self._impersonate,
            "model version": self._publish_model_version,
            "future clock": self._publish_updates,
            "relay": self._misuse_bundles,
        }[attack]
        if attack == "future clock":
            vars(node_module)["wall_ms"] = lambda: wall_ms() + AHEAD_MS
        self._victim = victim
        self._numbers = itertools.count(1)
        self._bundles: deque[_Bundle] = deque(maxlen=BUNDLES_MAX)
        port = await self.start_node(**settings)
        if attack == "relay":
            self._record_bundles()
        return port

    async def attack(self, *, seconds: float) -> dict[str, Any]:
        """Attack; return the number of attempts and the share of a core that was used."""
        limit = CpuLimit()
        ends_s = time.monotonic() + seconds
        attempts = 0
        while (left_s := ends_s - time.monotonic()) > 0:
            if limit.sleep_s > 0:
                await asyncio.sleep(min(left_s, max(0.001, limit.sleep_s)))
                continue
            self._step()
            attempts += BATCH
            await asyncio.sleep(0)
        return {"attempts": attempts, "errors": {}, "share": limit.share}

    # As an origin.

    def _impersonate(self) -> None:
        self._publish_unchecked(updates(next(self._numbers) * BATCH, BATCH, observer="a"))

    def _publish_model_version(self) -> None:
        payload = b'{"name":"occupancy","counter":%d}'
        topic = model_topic(site=SITE, name="occupancy")
        self._publish_unchecked([(topic, payload % next(self._numbers)) for _ in range(BATCH)])

    def _publish_updates(self) -> None:
        self._publish_unchecked(updates(next(self._numbers) * BATCH, BATCH, observer="e"))

    def _publish_unchecked(self, messages: list[tuple[str, bytes]]) -> None:
        """Publish without the checks of the node, which refuses what no device would accept."""
        for topic, payload in messages:
            qos, retained, _, priority, lifetime_ms, rank = delivery_policy(
                topic, payload, 0, retained=False
            )
            with contextlib.suppress(MeshFullError):
                self.node._mesh.publish(
                    topic,
                    payload,
                    time.monotonic_ns(),
                    **grouped(
                        qos=qos,
                        retained=retained,
                        priority=priority,
                        lifetime_ms=lifetime_ms,
                        rank=rank,
                    ),
                )
        self.node.request_flush()

    # As a relay.

    def _record_bundles(self) -> None:
        """Keep the bundles that pass through."""
        links = self.node.links
        receive = links._receive

        def record(name: str, data: bytes) -> None:
            try:
                for kind, record in frame.decode_frame(data):
                    sort, bundle = (
                        frame.decode_timed(record)[:2] if kind == frame.TIMED else (kind, record)
                    )
                    if sort == frame.PACKED:
                        sort, bundle = unpack(bundle)
                    if sort == frame.BUNDLE:
                        header, head, body, _, _ = frame.decode_bundle(bundle)
                        if header.origin != self.node.device and body:
                            self._bundles.append((header, head, body))
            except InvalidFrameError:
                pass
            receive(name, data)

        links._receive = record  # type: ignore[method-assign,assignment]  # sees the frames before the mesh does

    def _misuse_bundles(self) -> None:
        """Replay, alter and forge in turn, each in its own frame."""
        link = self.node.links._links.get(self._victim)
        if link is None:
            return
        misuses = itertools.cycle((self._replay, self._alter, self._replay, self._forge))
        for misuse, bundle in zip(misuses, tuple(self._bundles)[-BATCH:], strict=False):
            header, head, body = misuse(*bundle)
            record = frame.encode_bundle(head, body, header.lifetime_ms or NO_EXPIRY, 1)
            link.pipe.send([frame.encode_frame([record])])

    def _replay(self, header: Header, head: bytes, body: bytes) -> _Bundle:
        return header, head, body

    def _alter(self, header: Header, _: bytes, body: bytes) -> _Bundle:
        """Return another body under the origin's own tag, at an unused position."""
        header = header._replace(sequence=header.sequence + 1_000)
        body = body[:-1] + bytes((body[-1] ^ 1,))
        return header, with_tag(header, body, None)[1], body

    def _forge(self, header: Header, _: bytes, body: bytes) -> _Bundle:
        """Return a bundle under another device's name with this device's own tag, on a lane that is not measured."""
        number = next(self._numbers)
        message = Message(header.clock, 2, 0, 0, FORGED, b"%d" % number)
        body, compressed = encode_body([message])
        header = header._replace(
            lane=FORGED_LANE, sequence=number, closes=None, lifetime_ms=0,
            body_bytes=len(body), compressed=compressed, messages=1, tag_kind=0, tag=b"",
        )  # fmt: skip
        return header, with_tag(header, body, self.node._mesh._state.authenticator)[1], body

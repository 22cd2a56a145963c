"""Takes each pose of a robot: checks it, puts it on the map with its claim, wakes the model, and tells the fleet.

This is the built-in agent's share of a step (`node/steps.py`), up to the inference loop.
"""

from __future__ import annotations

import time
from typing import TYPE_CHECKING

from flockmq_agent.contract.messages import PayloadInvalid, encode_reading
from flockmq_agent.core.parts.events import PoseEvent
from flockmq_agent.sensors.floor.own_claim import OwnClaim
from flockmq_agent.sensors.floor.pose_reports import PoseReporter
from flockmq_agent.sensors.floor.poses import PoseHistory
from flockmq_agent.world.floor.observing import POSE_REPORT
from flockmq_broker.api.topics import topic_names

if TYPE_CHECKING:
    from flockmq_agent.core.config.tables.floor import FloorConfig
    from flockmq_agent.core.parts.context import PartContext
    from flockmq_agent.world.floor.own_pose import OwnPose
    from flockmq_broker.api.topics import Delivered


class PoseIntake:
    """The poses of one device, which come from a program's readings or from one of the device's sensors."""

    def __init__(self, context: PartContext, config: FloorConfig) -> None:
        self._local_device, self._world = context.local_device, context.world
        self._parts, self._reading = context.parts, config.pose_reading
        site, device = self._local_device.site, self._local_device.device
        self.topic = config.pose_topic(site, device)
        """The topic of the poses; empty if the device is no robot."""
        self._report_topic = topic_names.tracks_topic(site=site, device=device, sensor=POSE_REPORT)
        self.history = PoseHistory(config, context.config.command, self._world.floor_state.hall_of)
        self.claim = OwnClaim(device)
        self._reporter = PoseReporter(device, config.body)
        self._unreported: OwnPose | None = None
        self._has_sensor = False
        """Whether a sensor of this device gives the pose, with the time of its capture."""

    def on_reading(self, message: Delivered, _: object) -> None:
        """Take a reading that the world has just got, if it is this robot's pose."""
        if message.topic != self.topic or message.rebuild:
            return
        if not self._has_sensor:
            # The world has the decoded reading, unless it has refused it, or has got a newer one already.
            heard = self._world.view_item(self.topic)[1]
            values = heard.message if heard and heard.clock == message.clock else None
            at_ns = message.published_ns or time.monotonic_ns()
            self.history.add_payload(message.payload, at_ns, values)
            self._put_on_map()
        self._parts.emit(PoseEvent(message.payload))

    def on_sensor_reading(self, name: str, reading: object, captured_ns: int) -> None:
        """Take a reading of one of this device's sensors if it is the pose, before its sightings are placed."""
        if self.topic and name == self._reading:
            self._has_sensor = True
            try:
                self.history.add_payload(encode_reading(reading), captured_ns)
            except PayloadInvalid as error:
                self.history.refuse(error, captured_ns)
            self._put_on_map()

    def report(self) -> None:
        """Tell the fleet the newest pose, unless that has been done."""
        own, self._unreported = self._unreported, None
        if own and (report := self._reporter.report(own, time.monotonic_ns(), self.history.fields)):
            self._local_device.publish(self._report_topic, report)

    def _put_on_map(self) -> None:
        self._unreported = self.claim.put_on_map(self.history, self._world, time.monotonic_ns())
        self._local_device.node.steps.after_model(self.report)

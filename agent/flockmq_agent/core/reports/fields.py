"""Schema of a device's report, shared by the parts that write it and the commands that show it.

Missing fields default to empty, because plain brokers and the last release have fewer fields. Annotations are not
postponed, because msgspec would evaluate them at each start, which takes 3 ms (measured).
"""

import msgspec
from msgspec import UNSET, UnsetType

from flockmq_agent.contract.payloads.command import CommandStatus
from flockmq_agent.contract.payloads.problem import Problem
from flockmq_broker.api.node import LogStatistics, MissedMessages


class LinkStatus(msgspec.Struct, frozen=True):
    """A link to a neighbour."""

    name: str
    rtt_ms: float | None = None
    established: bool = False
    queued_bundles: int = 0
    dropped: int = 0
    bad_frames: int = 0
    use: str = ""
    """`uplink` or `spare` for a link of a wireless device, at both its ends; empty for an ordinary link."""


class QuotaUsage(msgspec.Struct, frozen=True):
    """Usage of one quota of the table of retained values."""

    topics: int = 0
    topics_max: int = 0
    size_bytes: int = 0
    bytes_max: int = 0

    @property
    def full(self) -> bool:
        """Return whether a tenth or less is free."""
        return self.topics * 10 > self.topics_max * 9 or self.size_bytes * 10 > self.bytes_max * 9


class RetainedUse(msgspec.Struct, frozen=True):
    """Usage of the table of retained values."""

    shares: dict[str, QuotaUsage] = {}
    """By owner: `programs`, `flockmq`, `control`."""
    not_retained: int = 0
    last_not_retained: str = ""
    gave_way: int = 0
    crowd: str = ""
    """The common prefix of most topics of programs, if their quota is nearly used up."""


class ModelState(msgspec.Struct, frozen=True):
    """The version of a model that a device runs."""

    version: str | None = None
    state: str = ""
    about: str | None = None
    """The version that `state` refers to; null for the running version."""
    reason: str = ""
    refused: dict[str, int] = {}
    last_refused: str = ""
    errors: dict[str, float] = {}
    """Mean error of the forecasts of each version."""
    sha256: str | None = None
    processor: str = ""
    """What runs the version, such as `CPU` or `Edge TPU`; empty if none runs."""


class LearningState(msgspec.Struct, frozen=True):
    """The labels that the device knows."""

    labels: int = 0
    now: str = ""
    """The label of the newest result; empty if that result is old."""
    problem: str = ""


class Download(msgspec.Struct, frozen=True):
    """A model file that is being downloaded."""

    chunks_there: int = 0
    chunks: int = 0
    peers: list[str] = []


class DeltaCounters(msgspec.Struct, frozen=True):
    """Results of model deltas."""

    applied: int = 0
    saved_bytes: int = 0
    failed: dict[str, int] = {}
    last_failure: str = ""


class ContentState(msgspec.Struct, frozen=True):
    """Downloads of model files."""

    fetching: dict[str, Download] = {}
    """By SHA-256 digest."""
    deltas: DeltaCounters = DeltaCounters()


class WorkerStatus(msgspec.Struct, frozen=True):
    """The inference worker."""

    pid: int | None = None
    inferences: int = 0
    unchanged: int = 0
    """Results that were repeated without an inference, because the picture had not changed."""
    withheld: int = 0
    """Results that were not published, because the robot was stopped or waited for a `go`."""
    superseded: int = 0
    late: int = 0
    deadline_ms: int = 0
    stale: int = 0
    state_age_max_ms: int = 0
    failed: int = 0
    dropped: dict[str, int] = {}
    """Readings that were skipped before the model could try them, by cause."""
    unanswered: int = 0
    """How often readings have arrived since the last result."""
    last_failure: str = ""
    workers_lost: int = 0
    ended: str = ""
    problem: str = ""
    """Why the model currently gives no results; empty if no problem is known."""
    is_misconfigured: bool = False
    """Whether the settings cause `problem`, so that no reading can end it."""
    lacks_required: bool = False
    """Whether `problem` is about a source that the model requires."""


class SensorState(msgspec.Struct, frozen=True):
    """The state of one sensor."""

    source: str = ""
    state: str = ""
    last_problem: str = ""
    runs_on: str | UnsetType = UNSET
    """Omitted if the sensor reports no status of its own."""
    counters: dict[str, int] = {}
    quiet_s: float | UnsetType = UNSET
    """Seconds since the last observation, or since the start; omitted if the time is short."""


class SilentReading(msgspec.Struct, frozen=True):
    """A reading that came regularly, and has stopped."""

    for_s: float = 0
    usual_s: float = 0
    """The usual interval."""


class HubStatus(msgspec.Struct, frozen=True):
    """A third-party broker that carries links to other devices."""

    name: str
    connected: bool = False
    last_failure: str = ""
    integrity: str = ""
    peers: dict[str, bool] = {}
    counters: dict[str, int] = {}
    silent_s: float = 0


class BridgeStatus(msgspec.Struct, frozen=True):
    """A third-party broker whose clients are connected to the mesh."""

    name: str
    address: str = ""
    state: str = ""
    last_failure: str = ""
    knows_bridges: bool = False
    waiting: int = 0
    counters: dict[str, int] = {}
    mqtt: str = ""
    silent_s: float = 0


class HistoryStatus(msgspec.Struct, frozen=True):
    """The history of readings."""

    values: int = 0
    left_out: int = 0
    """Number of values that are not recorded for lack of slots."""
    crowd: str = ""
    """The common prefix of the names that fill the slots, if any values are left out."""
    problem: str = ""


class HttpStatus(msgspec.Struct, frozen=True):
    """The device's HTTP server."""

    address: str = ""
    problem: str = ""
    connections: int = 0
    refused: dict[str, int] = {}
    refused_requests: dict[str, int] = {}
    """Refused inference requests, by reason."""
    is_page_open: bool = False
    """Whether a browser has loaded the page, and follows its live feed."""


class ServedModelStatus(msgspec.Struct, frozen=True):
    """A model or stage that a device runs, for other devices or for its own stages."""

    version: str | None = None
    why_not: str = ""
    """Why it is not offered to other devices; empty if it is offered."""
    runtime: str = ""
    waiting: int = 0
    served: int = 0
    refused: dict[str, int] = {}
    processor: str = ""


class PowerStatus(msgspec.Struct, frozen=True):
    """The whole board's measured power, as the mean of the last half minute."""

    sensor: str
    watts: float
    result_mj: float | None = None
    """The energy of that time, divided by its results; None if there were none."""


class OffloadedModelStatus(msgspec.Struct, frozen=True):
    """A model or stage that a device offloads to other devices."""

    devices: dict[str, float] = {}
    """By device that could answer: the expected latency in milliseconds."""
    why_not: str = ""


class RemoteWorkerStatus(msgspec.Struct, frozen=True):
    """Results of the requests offloaded to one remote worker (a "helper")."""

    answered: int = 0
    wrong: int = 0
    overhead_ms: dict[str, float] = {}
    left_alone_s: int = 0
    reason: str = ""


class OffloadingStatus(msgspec.Struct, frozen=True):
    """The state of inference offloading ("together"), as server and as client."""

    serves: dict[str, ServedModelStatus] = {}
    helped: dict[str, int] = {}
    """Number of answered requests, by requesting device."""
    asks: dict[str, OffloadedModelStatus] = {}
    helpers: dict[str, RemoteWorkerStatus] = {}
    privacy_left: float | None = None


class TagsState(msgspec.Struct, frozen=True):
    """How bundles are authenticated."""

    strength: str = ""
    fleet_key: int = 0
    signers: int = 0


class IdentityState(msgspec.Struct, frozen=True):
    """The device's identity, and the certificates it refused."""

    fleet: str = ""
    name: str = ""
    role: str = ""
    standing: str = ""
    days_left: float = 0.0
    revocations: int = 0
    revoked: int = 0
    graced: int = 0
    refused: dict[str, int] = {}
    last_refused: str = ""
    expiring: tuple[str, ...] = ()
    tags: TagsState | None = None
    revoked_devices: list[str] = []
    refused_notices: int = 0
    last_refused_notice: str = ""


class TopologyStatus(msgspec.Struct, frozen=True):
    """How a device chooses its neighbours."""

    kind: str = ""
    near: int = 0
    far: int = 0
    wireless: bool = False


class KnownDeviceStatus(msgspec.Struct, frozen=True):
    """A device that this one can link to."""

    source: str = msgspec.field(name="from", default="")
    where: str = ""
    dialled: bool = False
    rtt_ms: float | None = None


class DiscoveryStatus(msgspec.Struct, frozen=True):
    """The state of device discovery."""

    mdns: str = "off"
    mqtt_name: str = ""
    malformed: int = 0
    last_malformed: str = ""
    passed_over: int = 0
    of_other_fleet: str = ""
    """A device that announces the same site, but belongs to another fleet."""
    no_room: int = 0
    seeds: dict[str, str] = {}
    is_alone_on_ipv6: bool = False
    """Whether the device has no link, and can reach the others only over IPv6."""


class DatagramStatus(msgspec.Struct, frozen=True):
    """The datagrams of a device."""

    origins: dict[str, str] = {}
    """By device whose latest values this one needs: why they come only over links; empty if datagrams come."""
    refused: int = 0
    """Datagrams that were invalid, repeated or overtaken."""
    left_out: int = 0
    """Own values that took only the links, since they were too large or too frequent."""


class RuleStatus(msgspec.Struct, frozen=True):
    """A rule of a device."""

    when: str = ""
    """The rule's condition in words."""
    acts: bool = False
    """Whether this device is active for the rule; false if it stands by or has just started."""
    values: int = 0
    """Number of values that the rule watches."""
    on: int = 0
    """Number of values whose alert is on."""
    problem: str = ""


class HourlyStatus(msgspec.Struct, frozen=True):
    """The state of a device's hourly counts."""

    problem: str = ""
    """Why nothing is published."""
    last_ms: int | None = None
    """The start of the last hour that has a result."""
    values: dict[str, str] = {}
    """By count name: the problem with that count."""


class TimeInUse(msgspec.Struct, frozen=True):
    """The time of a device that follows its fleet or its own last time, because its system's clock is behind."""

    at_ms: int
    """Milliseconds since 1970."""
    ahead_of_system_ms: int


class NodeReport(msgspec.Struct, frozen=True):
    """The report of a broker and its mesh, with or without an agent."""

    device: str
    incarnation: int
    uptime_s: float
    links: list[LinkStatus] = []
    clients: int = 0
    """The number of connected MQTT clients."""
    store_problem: str = ""
    """Why the device cannot store anything; empty if it can."""
    damaged_files: tuple[str, ...] = ()
    last_problem: str = ""
    last_problem_ago_s: float | None = None
    time_in_use: TimeInUse | None = None
    """None if the device uses its system's clock."""
    defects: dict[str, str] = {}
    """The exception of each task that has failed because of a bug, by task name."""
    name_problem: str = ""
    missing: dict[str, MissedMessages] = {}
    """The missing messages, by origin. They are still delivered if they turn up."""
    lost: MissedMessages | None = None
    """The missing messages that were given up."""
    last_loss: str = ""
    retained: RetainedUse = RetainedUse()
    dial_failures: dict[str, str] = {}
    closed_links: dict[str, str] = {}
    outdated_neighbours: dict[str, str] = {}
    """The release of each neighbour that is refused because that release is too old."""
    black_holes: list[str] = []
    """The neighbours whose path has dropped large packets lately."""
    hubs: list[HubStatus] = []
    bridges: list[BridgeStatus] = []
    refused_tags: dict[str, int] = {}
    refused_messages: dict[str, int] = {}
    last_refused_message: str = ""
    counters: dict[str, int] = {}
    delivery_log: LogStatistics = LogStatistics()
    last_slow_client: str = ""
    last_dropped: str = ""
    last_shared_id: str = ""
    last_client_refused: str = ""
    last_unfit: str = ""
    last_forbidden: str = ""
    last_login_refused: str = ""
    crowds: dict[str, str] = {}
    """By table: the common prefix of the names that have filled it; empty if it has free slots."""
    users: int | None = None
    """Number of users with a password; None: the device has no users file."""
    users_problem: str = ""


class DeviceReport(NodeReport, frozen=True):
    """A device's report: the node's report plus the fields that its parts add."""

    site: str | None = None
    """None for a broker without an agent."""
    identity: IdentityState | None = None
    """None if the device has no identity, so that its links are not encrypted."""
    http: HttpStatus | None = None
    """None if there is no HTTP server."""
    history: HistoryStatus | None = None
    """None if no history is recorded."""
    topology: TopologyStatus = TopologyStatus()
    known: dict[str, KnownDeviceStatus] = {}
    discovery: DiscoveryStatus = DiscoveryStatus()
    datagrams: DatagramStatus = DatagramStatus()
    sampled_topics: int = 0
    """The topics of distant devices of which only samples arrive."""
    catch_up: str = ""
    """One of `CATCH_UP_STATES`; empty for a broker without an agent."""
    peers: dict[str, bool] = {}
    obstacles: int = 0
    sensor: SensorState | None = None
    """The unnamed sensor; None if there is none or it has nothing to report."""
    sensors: dict[str, SensorState] = {}
    """The named sensors, by name."""
    overrides: dict[str, list[str]] = {}
    """By setting: the keys of device.toml that it overrides. Each camera has an entry."""
    config_files: str = "device.toml"
    """The files that apply wherever `overrides` names no key."""
    silent_readings: dict[str, SilentReading] = {}
    rules: dict[str, RuleStatus] = {}
    commands: list[CommandStatus] = []
    hourly: HourlyStatus | None = None
    follows: str | None = None
    """The model whose versions the device tracks and rolls out, if any."""
    detectors: list[str] = []
    """The published detectors that the device runs for its own cameras."""
    model_inputs: list[str] = []
    """The keys of `[model.inputs]`."""
    models: dict[str, ModelState] = {}
    content: ContentState = ContentState()
    runtime: str | None = None
    edge_tpu: str | None = None
    edge_tpus: dict[str, str] | UnsetType = UNSET
    """By accelerator in use: the model that runs on it. Only a device that uses published models says."""
    worker: WorkerStatus = WorkerStatus()
    learning: LearningState | None = None
    together: OffloadingStatus | None = None
    """None if the device takes no part in inference offloading."""
    power: PowerStatus | None = None
    """None if the board has no power sensor."""
    invalid: dict[str, int] = {}
    last_invalid: str = ""
    disk_free: float | None = None
    """Free fraction of the disk that holds the state folder; None if unknown."""
    problems: tuple[Problem, ...] | None = None
    """The fleet's problems, worst first; None if the device's release does not list them."""
    left_out: dict[str, int] = {}
    """Number of values dropped here because their device exceeded its memory quota, by topic class and device."""

    def titled_sensors(self) -> list[tuple[str, SensorState]]:
        """Return all sensors, each with a title for display."""
        unnamed = [] if self.sensor is None else [(f"sensor {self.sensor.source}", self.sensor)]
        named = [
            (f"sensor {name} ({sensor.source})", sensor) for name, sensor in self.sensors.items()
        ]
        return unnamed + named

"""Tracks the models that one device runs. They share a store, the file transfers and the manifest history.

A device tracks the model of `[model]` and the models of `[share]`. It tracks a stage of a model like a separate model,
which is called `{model}-{stage}` on `model-status/`.
"""

from __future__ import annotations

import contextlib
import time
from functools import partial
from typing import TYPE_CHECKING, Final

import msgspec

from flockmq_agent.contract.payloads.problem import NOTE
from flockmq_agent.core.parts.events import ModelActiveEvent
from flockmq_agent.core.problems.finding import ProblemFinding
from flockmq_agent.models.file_digests import sha256_of
from flockmq_agent.models.manifest import InvalidManifestError, read_manifest, status_name
from flockmq_agent.models.packages.library import ModelLibrary
from flockmq_agent.models.rollout.acceptance import ManifestRefusedError
from flockmq_agent.models.rollout.canary_selection import BAD, RUNNING
from flockmq_agent.models.rollout.follower import ModelFollower
from flockmq_agent.models.rollout.follower_context import FleetStatus, FollowerContext
from flockmq_agent.models.rollout.input_fit import (
    ModelInputs,
)
from flockmq_agent.models.rollout.upload_receiver import UploadReceiver
from flockmq_agent.models.transfer.transfers import Transfers
from flockmq_broker.api.security import (
    ManifestSignatureError,
    ValidityPeriod,
    manifest_in,
    read_envelope,
)
from flockmq_broker.api.topics import topic_names

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Sequence

    from flockmq_agent.contract.messages import ModelStatus
    from flockmq_agent.core.interfaces.agent_watch import AgentWatch
    from flockmq_agent.core.parts.local_device import LocalDevice
    from flockmq_agent.core.signed_documents.device_documents import DeviceDocuments
    from flockmq_agent.engine.failover_client import FailoverClient
    from flockmq_agent.engine.results import ModelInfo
    from flockmq_agent.models.packages.package_folder import PackageFolder
    from flockmq_agent.models.rollout.acceptance import (
        AcceptedManifest,
        ManifestValidator,
    )
    from flockmq_agent.models.transfer.content_store import ContentStore
    from flockmq_agent.world.reducer import World
    from flockmq_broker.api.node import RpcEndpoint

    Accepts = Callable[[str, str], ManifestValidator]

HOLDING: Final = RUNNING | {"waiting", "held"}
"""The rollout states in which a device has the version's files."""


def find_holders(
    sha256: str, statuses: Sequence[tuple[str, ModelStatus]], published: Iterable[bytes]
) -> list[str]:
    """Return the devices that may have a file.

    These are the devices that run the file. Failing that, they are the devices that run a version that includes the
    file, because an operator uploads stages and variants that nobody runs yet to one of them. Failing that too, they
    are the devices where this version failed, because it may still run on others.

    Args:
        sha256: The file's digest.
        statuses: Each device's model statuses.
        published: The published manifests.
    """
    running = [
        device for device, status in statuses if status.state in HOLDING and status.sha256 == sha256
    ]
    if running:
        return running
    versions = set()
    for payload in published:
        with contextlib.suppress(ManifestSignatureError, InvalidManifestError):
            data = manifest_in(read_envelope(payload))
            if any(content.sha256 == sha256 for content in read_manifest(data).contents):
                versions.add(sha256_of(data))
    same = [(device, status.state) for device, status in statuses if status.manifest in versions]
    holders = [device for device, state in same if state in HOLDING]
    return list(dict.fromkeys(holders or [device for device, state in same if state in BAD]))


def _fits(*_: ModelInfo | None) -> str:
    """Accept any model."""
    return ""


class DeviceModels:
    """The models of one device.

    Args:
        local_device: This device.
        calls: The device's call service.
        world: The device's world.
        store: The store for model files.
        packages: The folder of model packages.
        documents: The manifests that the device has accepted.
        accepts: Returns the validator for the manifests of a model, or of one of its stages.
        emit: Emits an event to the other parts.
        watch_agents: Given a model's name, begins to watch the agents that its new version can end.
    """

    def __init__(
        self,
        local_device: LocalDevice,
        calls: RpcEndpoint,
        world: World,
        store: ContentStore,
        packages: PackageFolder,
        documents: DeviceDocuments,
        accepts: Accepts,
        emit: Callable[[object], None],
        watch_agents: Callable[[str], AgentWatch],
    ) -> None:
        self._local_device = local_device
        self._world = world
        self._documents = documents
        self._accepts = accepts
        self._emit = emit
        self._watch_agents = watch_agents
        transfers = Transfers(local_device.node, calls, store, local_device.site, self._holders)
        self.library = ModelLibrary(packages, store, transfers)
        self._uploads = UploadReceiver(calls, local_device.device, self.library, self._check)
        self._followers: dict[str, list[ModelFollower]] = {}
        """The followers, by the topic of their manifest."""
        self.status_names: set[str] = set()
        """The names on `model-status/` of the models and stages that this device tracks."""
        self._statuses: dict[str, ModelStatus] = {}
        """By topic: the status that this device has published last."""
        self._checks: dict[str, ManifestValidator] = {}
        """By model: the validator for uploads."""
        self.clients: list[FailoverClient] = []
        """The clients that run the followed models."""
        self._protected: dict[str, tuple[str, ...]] = {}
        """The files that must not be evicted, by name on `model-status/`, for all models and stages but `[model]`."""

    def follow(
        self,
        client: FailoverClient,
        model: str,
        stage: str = "",
        *,
        describe_mismatch: Callable[[ModelInfo], str] = _fits,
        describe_silenced: Callable[[ModelInfo, ModelInfo | None], str] = _fits,
        inputs: ModelInputs | None = None,
        main: bool = False,
    ) -> ModelFollower:
        """Return a follower of a model or of one of its stages. The caller runs it.

        Args:
            client: Runs the model.
            model: The model's name.
            stage: The stage's name; empty for the whole model.
            describe_mismatch: Returns why the device's features do not fit a model.
            describe_silenced: See `FollowerContext`.
            inputs: The source of the inputs, if this device fills them.
            main: Whether it is the model of `[model]`.
        """
        topic = topic_names.model_topic(site=self._local_device.site, name=model)
        name = status_name(model, stage)
        self.status_names.add(name)

        async def protect(*files: str) -> None:
            if main:
                await self.library.protect(*files)
                return
            self._protected[name] = files
            every = (file for files in self._protected.values() for file in files)
            await self.library.protect_stages(*dict.fromkeys(every))

        context = FollowerContext(
            self._local_device.device,
            lambda status: self._publish_status(msgspec.structs.replace(status, name=name)),
            self._local_device.now_ms,
            lambda: self._fleet(name),
            describe_mismatch,
            partial(self._documents.restore, topic),
            protect,
            self._local_device.node.seconds_to_tick,
            describe_silenced,
            inputs or ModelInputs(),
            partial(self._watch_agents, model),
        )
        follower = ModelFollower(client, self.library, self._accepts(model, stage), context)
        self.clients.append(client)
        self._followers.setdefault(topic, []).append(follower)
        if model not in self._checks:
            self._checks[model] = self._accepts(model, "")
        return follower

    def on_status(self, topic: str) -> None:
        """Publish a status of this device again if `fleet remove` has deleted it while the device was away."""
        if topic in self._statuses and not self._local_device.node.retained_value(topic):
            self._local_device.publish(topic, self._statuses[topic])

    def on_manifest(self, topic: str) -> None:
        """Pass the manifest that is now retained on a topic to its followers."""
        followers = self._followers.get(topic)
        payload = self._local_device.node.retained_value(topic) if followers else None
        if followers and payload:
            for follower in followers:
                follower.on_manifest(payload)

    def expiring(self) -> Iterator[ProblemFinding]:
        """Yield a problem for each running version that expires soon.

        A new device, or one that has lost its disk, would then refuse that version.
        """
        now_ms = self._local_device.now_ms()
        for topic, followers in self._followers.items():
            active = followers[0].active
            if active is None or active.payload != self._local_device.node.retained_value(topic):
                continue
            manifest = active.manifest
            life = ValidityPeriod(manifest.made_ms, manifest.expires_ms)
            if life.expires_soon(now_ms):
                yield ProblemFinding(
                    "signed", f"version {manifest.version} of {manifest.name} {life.left(now_ms)}",
                    "devices that have it keep running it, but other devices refuse it once it has expired",
                    "run `flockmq model publish` with its package again", NOTE, about=topic,
                )  # fmt: skip

    async def close(self) -> None:
        """Stop fetching and serving files."""
        await self._uploads.close()
        await self.library.close()

    def _check(self, payload: bytes) -> AcceptedManifest:
        """Validate the manifest of an upload.

        Raises:
            ManifestRefusedError: This device tracks no such model, or would not accept the manifest.
        """
        refused = ManifestRefusedError(
            "another model's", "this device is not configured to run a model"
        )
        for check in self._checks.values():
            try:
                return check.check_manifest(payload)
            except ManifestRefusedError as error:
                if refused.reason == "another model's":
                    refused = error
        raise refused

    def _holders(self, sha256: str) -> list[str]:
        """Return the live devices that may have a file.

        Offline devices are left out: querying them would get them avoided for long after their return.
        """
        snapshot, node = self._world.snapshot(), self._local_device.node
        alive = frozenset(snapshot.alive(time.monotonic_ns()))
        statuses = [
            (device, status)
            for (device, _), status in snapshot.model_status.items()
            if device in alive
        ]
        published = [node.retained_value(topic) for topic in self._followers]
        return find_holders(sha256, statuses, filter(None, published))

    def _fleet(self, name: str) -> FleetStatus:
        """Return what the other devices report about a model or stage."""
        snapshot = self._world.snapshot()
        statuses = {
            device: status
            for (device, about), status in snapshot.model_status.items()
            if about == name and device != self._local_device.device
        }
        return FleetStatus(frozenset(snapshot.alive(time.monotonic_ns())), statuses)

    def _publish_status(self, status: ModelStatus) -> bool:
        """Publish a model's status on `model-status/`. Return True if that failed and must be retried."""
        topic = topic_names.model_status_topic(
            site=self._local_device.site, device=self._local_device.device, name=status.name
        )
        self._statuses[topic] = status
        is_published = self._local_device.publish(topic, status)
        if status.state in RUNNING:
            self._emit(ModelActiveEvent(status.name, status.version, status.sha256))
        return not is_published

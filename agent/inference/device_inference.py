"""All inference of one device: its own model, the models that it follows, and what it shares with other devices."""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import TYPE_CHECKING, Any

import msgspec

from flockmq.agent.errors import ModelMissing
from flockmq.agent.infer.kinds import Kind
from flockmq.agent.infer.runtimes.onnx import is_installed
from flockmq.agent.inference.forecasting import Forecasting
from flockmq.agent.models.adopt.acceptance import KINDS, Acceptance
from flockmq.agent.models.content_store import ContentStore
from flockmq.agent.models.device_models import DeviceModels
from flockmq.agent.models.errors import TransferError
from flockmq.agent.models.package.package_folder import PackageFolder
from flockmq.agent.signed.device_documents import DeviceDocuments
from flockmq.agent.signed.kinds import MODEL
from flockmq.agent.world.outcomes import Outcome
from flockmq.broker import topic_names
from flockmq.broker.identity.identity import Moment
from flockmq.broker.runtime.tasks import start_task

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from flockmq.agent.config.config import Config
    from flockmq.agent.interfaces.sensor import Observation
    from flockmq.agent.learn.learner import Learner
    from flockmq.agent.learn.requests import TeachingRequests
    from flockmq.agent.observer import Observer
    from flockmq.agent.publishing.publisher import Publisher
    from flockmq.agent.shared_inference.shared_inference import SharedInference
    from flockmq.agent.world.world import World
    from flockmq.broker.calls.calls import Calls
    from flockmq.broker.identity.trust import TlsAt
    from flockmq.broker.node import Delivered

__all__ = ["DeviceInference"]


class DeviceInference:
    """The inference of one device.

    Args:
        config: The device's configuration, with `[model]`, `[share]` or `[ask]`.
        publisher: Its publisher.
        calls: Its calls.
        world: Its world.
        tls: Its identity; None if it has none.
        observer: Is notified of versions and decisions.
        note: Is called with a sentence about versions that lost.

    Raises:
        AgentError: The configured features or models cannot be used.
    """

    def __init__(
        self,
        config: Config,
        publisher: Publisher,
        calls: Calls,
        world: World,
        tls: TlsAt | None,
        observer: Observer | None,
        note: Callable[[str], None],
    ) -> None:
        self._config = config
        self._publisher = publisher
        self._tls = tls
        self._trust = tls.seals.models if tls is not None and tls.seals is not None else None
        self._documents = DeviceDocuments(
            MODEL, publisher, world, self._trust, Path(config.state), note
        )
        self.rivals = self._documents.rivals
        self._forecasting: Forecasting | None = None
        directory = config.model.directory if config.model is not None else None
        packages = PackageFolder(directory)
        if config.model is not None:
            self._forecasting = Forecasting(config.device, config.model, world, observer)
        self.calls = calls
        self.models = DeviceModels(
            publisher,
            self.calls,
            world,
            _content_store(config),
            packages,
            self._documents,
            self._rules,
            observer,
        )
        if self._forecasting is not None:
            self._forecasting.attach(publisher, self.models)
        self.learner: Learner | None = None
        """Learns labels from people, if device.toml has `[learn]`."""
        self.lessons: tuple[str, ...] = ()
        """The name of the model about which the device shares lessons."""
        self._requests: TeachingRequests | None = None
        if self._forecasting is not None and config.learn is not None:
            from flockmq.agent.learn.requests import TeachingRequests  # noqa: PLC0415 - few devices need it

            self._forecasting.learn(config.learn, Path(config.state) / "lessons", self.models)
            assert self._forecasting.learner is not None
            self.learner = self._forecasting.learner
            self._requests = TeachingRequests(self.learner, publisher)
            if config.learn.share and config.model is not None:
                self.lessons = (config.model.name,)
        paths = self._forecasting.paths if self._forecasting is not None else ()
        self.elsewhere = self._forecasting.elsewhere if self._forecasting is not None else ()
        """Topics of readings at other sites that the device's model uses."""
        filters = dict.fromkeys(path.topic_filter(config.site) for path in paths)
        self._followed = [topic_names.topic_matcher(each) for each in filters]
        """Test topics for values that the own model uses."""
        self._results = ""
        """The topic of the own model's results."""
        if config.model is not None:
            own = {"site": config.site, "device": config.device, "name": config.model.name}
            self._results = topic_names.inference_topic(**own)
        self.shared_inference: SharedInference | None = None
        if config.share is not None or config.ask is not None:
            self.shared_inference = self._share(config, world)
        self._task: asyncio.Task[None] | None = None

    def versions(self) -> bytes:
        """Return which versions of each model this device has accepted, as JSON."""
        return msgspec.json.encode(self._documents.history.tried())

    def on_lesson(self) -> None:
        """Take in what another device has learnt."""
        if self.learner is not None:
            self.learner.look()

    def on_teaching(self, payload: bytes) -> bool:
        """Let a client teach a label. Return False if device.toml has no `[learn]`."""
        if self._requests is not None:
            self._requests.take(payload)
        return self._requests is not None

    def start(self) -> None:
        """Start the workers."""
        self.rivals.start()
        if self._forecasting is not None:
            name = f"{self._config.device} forecasting"
            self._task = start_task(self._forecasting.run(), name)
        if self.shared_inference is not None:
            self.shared_inference.start()

    async def stop(self) -> None:
        """Stop the workers, and stop fetching and serving files."""
        self._documents.close()
        if self._task is not None:
            self._task.cancel()
            await asyncio.gather(self._task, return_exceptions=True)
        if self._requests is not None:
            await self._requests.close()
        await self.models.close()
        if self.shared_inference is not None:
            await self.shared_inference.stop()
        if self._forecasting is not None:
            await self._forecasting.stop()

    def apply(self, batch: Sequence[Delivered], outcomes: Sequence[Outcome]) -> None:
        """Run the own model if one of its values is in a batch that the world has applied."""
        heard = [
            message
            for message, outcome in zip(batch, outcomes, strict=True)
            if outcome is Outcome.APPLIED
            and any(matches(message.topic) for matches in self._followed)
        ]
        if heard and self._forecasting is not None:
            # A model that uses its own results must not run for ever.
            runs = any(message.topic != self._results for message in heard)
            self._forecasting.hear(heard, runs=runs)

    @property
    def follows_values(self) -> bool:
        """Whether `apply` has anything to do."""
        return bool(self._followed)

    def observe(self, observation: Observation) -> None:
        """Pass an observation to the device's own model."""
        if self._forecasting is not None:
            self._forecasting.observe(observation)

    @property
    def worker_pid(self) -> int | None:
        """The process id of the own model's worker, if there is one."""
        return self._forecasting.worker_pid if self._forecasting is not None else None

    def runtime(self) -> str:
        """Return what the own model runs on; empty if it does not run."""
        return self._forecasting.runtime if self._forecasting is not None else ""

    def report(self) -> dict[str, Any]:
        """Return the state of models and workers."""
        report = self._forecasting.report() if self._forecasting is not None else {}
        report["content"] = self.models.report()
        if self.shared_inference is not None:
            report["together"] = self.shared_inference.report()
            report["shares"] = self.shared_inference.shares
        return report

    def _share(self, config: Config, world: World) -> SharedInference:
        from flockmq.agent.shared_inference.shared_inference import SharedInference  # noqa: PLC0415 - only devices that share need it

        own = self._forecasting.follower if self._forecasting is not None else None
        shared = SharedInference(config, self._publisher, self.calls, world, self.models, own)
        if config.ask is not None and self._forecasting is not None:
            self._forecasting.ask_others(shared, config.ask)
        return shared

    def _rules(self, model: str, stage: str) -> Acceptance:
        """Return the rules for the manifests of a model or of one of its stages."""
        own, share = self._config.model, self._config.share
        unsigned = own is not None and own.unsigned
        if share is not None and (own is None or model != own.name):
            unsigned = unsigned or share.unsigned
        moment = self._tls.trust.moment if self._tls is not None else self._moment
        topic = topic_names.model_topic(site=self._config.site, name=model)
        # 32-bit systems have no ONNX Runtime. A version that cannot run must not count as failed.
        kinds = KINDS if is_installed() else (Kind.TFLITE,)
        return Acceptance(
            topic,
            self._trust,
            self._documents.history,
            moment,
            kinds,
            unsigned=unsigned,
            stage=stage,
        )

    def _moment(self) -> Moment:
        return Moment(self._publisher.now_ms(), synchronised=False)


def _content_store(config: Config) -> ContentStore:
    """Return the store for the bytes of models.

    Raises:
        ModelMissing: Its folder cannot be used.
    """
    try:
        return ContentStore(Path(config.state) / "models")
    except TransferError as error:
        raise ModelMissing(str(error)) from None

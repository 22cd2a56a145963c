"""One episode: a folder's simulator, agents and devices on virtual time, which stands still between two steps."""

from __future__ import annotations

import asyncio
import os
import random
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from typing import TYPE_CHECKING, Any, Final, TypeVar

import numpy as np
from msgspec.structs import replace

from flockmq.cli.apps.swarm.pretending import pretending
from flockmq.testing.lockstep import LockstepThread, current_thread, lockstep_threads
from flockmq.testing.repeatable import Seed
from flockmq.testing.virtual_agents import VirtualAgents
from flockmq.testing.virtual_time import VirtualLoop, virtual_clocks
from flockmq.training.radio import Radio
from flockmq.training.rover import RoverDevice
from flockmq_agent.contract.errors import ConfigError
from flockmq_agent.core.config.paths import temporary_folder
from flockmq_broker.api.runtime import get_logger, wait_for_event
from rover_control.agent import STEP_S_MAX
from rover_control.steps import WAIT_S

if TYPE_CHECKING:
    from collections.abc import Coroutine, Iterator, Mapping
    from pathlib import Path

    from flockmq.testing.conditions import Conditions
    from flockmq.training.policy_part import Run
    from flockmq.training.radio import Split
    from flockmq_agent.core.config.device_config import Config
    from flockmq_agent.core.interfaces.backend import Array
    from flockmq_agent.engine.results import ModelInfo
    from flockmq_broker.api.topics import Delivered

logger = get_logger(__name__)

T = TypeVar("T")

START_S_MAX: Final = 30
"""The virtual time in which every rover's model must get its first inputs. A window of readings may take seconds."""
GATHER_S: Final = WAIT_S + 0.005
"""How long a step waits for the other rovers' runs after the first one. A slow sensor delays a pose by WAIT_S."""
_PATCHING: Final = threading.RLock()
"""Makes the episodes of several threads take turns, since virtual time changes the whole process."""


class Episode:
    """A swarm that runs only while `start` or `advance` is called.

    Args:
        folder: The swarm's folder.
        configs: The settings of each rover.
        model: Has the inputs and outputs of their model.
        conditions: Those of the network.
        splits: The network's splits.
        seed: Decides all random choices.

    Attributes:
        runs: By rover, the run of its model that waits for outputs, if there is one.
        last_runs: By rover, the newest run.
    """

    def __init__(
        self,
        folder: Path,
        configs: Mapping[str, Config],
        model: ModelInfo,
        conditions: Conditions,
        splits: tuple[Split, ...],
        seed: int,
    ) -> None:
        self._folder, self._configs, self._model = folder, configs, model
        self._conditions, self._splits, self._seed = conditions, splits, Seed(seed)
        self._loop, self._began_s = VirtualLoop(seed), 0.0
        self._resources, self._pid = ExitStack(), os.getpid()
        self._generators = (
            random.Random(seed).getstate(),  # noqa: S311 - no secret
            np.random.RandomState(seed % 2**32).get_state(),
        )
        self._ready_agents: list[LockstepThread] = []
        self._rovers: dict[str, RoverDevice] = {}
        self._programs: list[asyncio.Task[Any]] = []
        self._changed = asyncio.Event()
        self.runs: dict[str, Run] = {}
        self.last_runs: dict[str, Run] = {}
        self.agents: VirtualAgents

    @property
    def time_s(self) -> float:
        """The virtual time since the first inputs."""
        return self._loop.time() - self._began_s

    def start(self) -> None:
        """Run until every rover's model has had inputs.

        Raises:
            ConfigError: The folder cannot run on virtual time, or a model gets no inputs.
            AgentExitedError: An agent or the simulator has crashed.
        """
        self._run(self._start())

    def advance(self, outputs: Mapping[str, Mapping[str, Array]]) -> None:
        """End the waiting runs, and run until the next ones. A rover without outputs gets no result."""
        self._run(self._advance(outputs))

    @contextmanager
    def clocks(self) -> Iterator[None]:
        """Let the module `time` show the episode's time."""
        with _PATCHING, virtual_clocks(self._loop):
            yield

    def close(self) -> None:
        """End the agents and devices. A forked process leaves that to the one that has their threads."""
        if os.getpid() == self._pid:
            with self._resources, closing(self._loop):
                self._run(self._stop())

    def _run(self, work: Coroutine[Any, Any, T]) -> T:
        def run() -> T:
            with self.clocks(), self._seed.applied(), lockstep_threads(), pretending:
                self._swap_generators()
                try:
                    return self._loop.run_until_complete(work)
                finally:
                    self._swap_generators()

        if asyncio._get_running_loop() is None:  # noqa: SLF001 - the public function raises
            return run()
        with ThreadPoolExecutor(1) as thread:  # a notebook has an event loop of its own
            return thread.submit(run).result()

    def _swap_generators(self) -> None:
        """Swap the states of the global random generators with the episode's own."""
        pythons, numpys = self._generators
        self._generators = random.getstate(), np.random.get_state()  # noqa: NPY002 - the user's code may use it
        random.setstate(pythons)
        np.random.set_state(numpys)  # noqa: NPY002 - as above

    async def _start(self) -> None:
        directory = self._resources.enter_context(temporary_folder())
        self.agents = VirtualAgents(self._folder, directory, self._loop.seed, _log)
        for name, config in self._configs.items():
            self._rovers[name] = RoverDevice(
                replace(config, state=str(directory / name)),
                self._model,
                partial(self._send, name),
                partial(self._on_run, name),
            )
        self._radio = Radio(self._rovers, self._conditions, random.Random(self._loop.seed))  # noqa: S311 - no secret
        for rover in self._rovers.values():
            await rover.parts.start()
        self._radio.link_all()
        if self.agents.has_simulator:
            self._programs.append(asyncio.create_task(self.agents.run_simulator()))
        for name, rover in self._rovers.items():
            self._programs.append(
                asyncio.create_task(
                    self.agents.run_agent(name, rover.connect, self._wait_for_others)
                )
            )
        for program in self._programs:
            program.add_done_callback(lambda _: self._changed.set())
        while waiting := [name for name in self._rovers if name not in self.last_runs]:
            if self._loop.time() > START_S_MAX:
                raise ConfigError(
                    f"the model of {waiting[0]} gets no inputs: {self._rovers[waiting[0]].policy.problem}"
                )
            await self._advance({})
        self._began_s = self._loop.time()
        self._radio.schedule_splits(self._splits)

    async def _advance(self, outputs: Mapping[str, Mapping[str, Array]]) -> None:
        runs, self.runs = self.runs, {}
        for name, run in runs.items():
            run.outputs.set_result(outputs.get(name))
        await self._wait_for_runs(1, STEP_S_MAX + GATHER_S)
        await self._wait_for_runs(len(self._rovers), GATHER_S)

    async def _wait_for_runs(self, count: int, within_s: float) -> None:
        until_s = self._loop.time() + within_s
        while len(self.runs) < count and self._loop.time() < until_s:
            self._changed.clear()
            await wait_for_event(self._changed, until_s - self._loop.time())
            for program in self._programs:
                if program.done():
                    program.result()
        for rover in self._rovers.values():
            rover.parts.raise_failure()
            rover.policy.check_pace()

    async def _stop(self) -> None:
        others = asyncio.all_tasks() - {asyncio.current_task()}
        for task in others:
            task.cancel()
        await asyncio.gather(*others, return_exceptions=True)

    def _wait_for_others(self) -> None:
        """Let all agents begin together, so that their steps coincide, however long their hardware takes to start."""
        thread = current_thread()
        assert thread is not None
        self._ready_agents.append(thread)
        if len(self._ready_agents) < len(self._rovers):
            thread.wait()
        else:
            for other in self._ready_agents:
                other.wake()

    def _send(self, sender: str, messages: list[Delivered]) -> None:
        self._radio.send(sender, messages)

    def _on_run(self, rover: str, run: Run) -> None:
        self.runs[rover] = self.last_runs[rover] = run
        self._changed.set()


def _log(program: str, line: str) -> None:
    logger.info("%s | %s", program, line)

"""`SwarmEnv`: a swarm's folder as a PettingZoo `ParallelEnv`."""

from __future__ import annotations

import atexit
import random
from typing import TYPE_CHECKING, Any, Final

from gymnasium.utils import EzPickle
from pettingzoo import ParallelEnv

from flockmq.cli.apps.swarm.folder import SwarmFolder
from flockmq.cli.apps.swarm.pretending import pretending
from flockmq.testing.conditions import check_conditions, rises
from flockmq.testing.virtual_agents import check_sensors
from flockmq.training.episode import Episode
from flockmq.training.folder_model import FolderModel, space_of
from flockmq.training.radio import Split
from flockmq_agent.contract.errors import ConfigError
from flockmq_agent.core.config.short_forms import INPUTS_FACTORY
from flockmq_broker.api.errors import NotStarted

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable, Mapping
    from pathlib import Path

    from gymnasium import spaces

    from flockmq_agent.core.config.device_config import Config
    from flockmq_agent.core.interfaces.backend import Backend

__all__ = ["SwarmEnv"]

_NAME_LISTS: Final = list, tuple, set, frozenset
_SPLIT_FORM: Final = 'write each split as (from_s, until_s, rovers), such as (10, 20, ["r1", "r2"])'


class SwarmEnv(ParallelEnv[str, Any, Any], EzPickle):  # type: ignore[misc]  # mypy skips these packages
    """A swarm's folder as a PettingZoo `ParallelEnv`, in which a policy takes the place of the model.

    The folder's agents and simulator run on virtual time, with the tracker, the map and the claims of real devices.
    There is a step for each pose. A rover's observation is a dictionary of its model's inputs. Its action is a
    dictionary of that model's outputs, which are clipped to the version's ranges. Each rover's info has `rows`, the ids
    of the objects in the observation, and `is_new`. That is false if the device would not have run its model, for
    example without a pose. The observation is then the previous one, and the action is ignored.

    An environment can be pickled, so several can run in parallel processes.

    Args:
        folder: The swarm's folder.
        reward: Takes the environment and a rover's name after each step, and returns its reward; by default 0.
        is_done: Takes the environment after each step, and returns whether the episode is over.
        seconds: The virtual time after which an episode is truncated.
        devices: The number of rovers; by default those of the folder's Compose file.
        version: The version of the folder's model that has the inputs and outputs; by default the highest.
        delay_s: The time that a message takes between two rovers, or the shortest and the longest time.
        loss: The share of packets that are lost. Reliable messages then arrive 0.2 s later.
        splits: Times in which some rovers reach only each other, such as `[(10, 20, ["r1", "r2"])]`.

    Raises:
        ConfigError: An argument is invalid, or the folder cannot run on virtual time.
    """

    metadata = {"name": "flockmq_swarm", "render_modes": []}  # noqa: RUF012 - PettingZoo declares it
    render_mode = None

    def __init__(
        self,
        folder: str | Path,
        reward: Callable[[SwarmEnv, str], float] | None = None,
        is_done: Callable[[SwarmEnv], object] | None = None,
        *,
        seconds: float = 120,
        devices: int | None = None,
        version: str | int | None = None,
        delay_s: float | tuple[float, float] = 0,
        loss: float = 0,
        splits: Iterable[tuple[float, float, Collection[str]]] = (),
    ) -> None:
        self._folder = SwarmFolder(folder)
        self._folder.agent()
        self.possible_agents = list(self._folder.rovers(devices))
        self.agents: list[str] = []
        with pretending:
            self._configs = {name: self._folder.config(name) for name in self.possible_agents}
        _check(self._configs[self.possible_agents[0]])
        if not (rises(0, seconds) and seconds):
            raise ConfigError(f"seconds is {seconds!r}; pass a number above 0")
        self._conditions = check_conditions(delay_s, loss)
        self._splits = _check_splits(splits, self.possible_agents)
        self._reward, self._is_done, self._seconds = reward, is_done, seconds
        self._model = self._find_model(version)
        self.observation_spaces = {
            name: space_of(self._model.info.inputs) for name in self._configs
        }
        self.action_spaces = {name: space_of(self._model.info.outputs) for name in self._configs}
        self._seeds = random.Random()  # noqa: S311 - no secret
        self._episode: Episode | None = None
        EzPickle.__init__(
            self, self._folder.path, reward, is_done, seconds=seconds, devices=devices, version=self._model.name,
            delay_s=delay_s, loss=loss, splits=self._splits,
        )  # fmt: skip

    @property
    def simulator(self) -> Any:
        """What `create_simulator` of the folder's `shared_simulator.py` has returned for this episode, or None."""
        return self._running.agents.simulator

    @property
    def hardware(self) -> Mapping[str, Any]:
        """By rover: its instance of the class `Rover` of `hardware.py` in this episode."""
        return self._running.agents.hardware

    @property
    def time_s(self) -> float:
        """The virtual time since the episode's first observation."""
        return self._running.time_s

    def observation_space(self, agent: str) -> spaces.Space[Any]:
        """Return the space of the model's inputs."""
        return self.observation_spaces[agent]

    def action_space(self, agent: str) -> spaces.Space[Any]:
        """Return the space of the model's outputs."""
        return self.action_spaces[agent]

    def reset(
        self,
        seed: int | None = None,
        options: dict[str, Any] | None = None,  # noqa: ARG002 - PettingZoo passes it
    ) -> tuple[dict[str, dict[str, Any]], dict[str, dict[str, Any]]]:
        """Begin an episode with a new simulator, new agents and empty maps. Return the observations and the infos.

        Args:
            seed: Decides this episode and the following ones. The simulator gets it too.
            options: Not used.

        Raises:
            ConfigError: The folder cannot run on virtual time, or a rover's model gets no inputs.
            FlockmqError: An agent or the simulator has crashed.
        """
        self.close()
        if seed is None:
            seed = self._seeds.getrandbits(32)
        else:
            self._seeds.seed(seed := int(seed))
        self._episode = episode = Episode(
            self._folder.path, self._configs, self._model.info, self._conditions, self._splits, seed
        )
        atexit.register(episode.close)
        episode.start()
        self.agents = list(self.possible_agents)
        return self._observe()

    def step(
        self, actions: dict[str, dict[str, Any]]
    ) -> tuple[
        dict[str, dict[str, Any]],
        dict[str, float],
        dict[str, bool],
        dict[str, bool],
        dict[str, dict[str, Any]],
    ]:
        """Give each rover's action to its agent as a result, and run until the next poses.

        Returns:
            The observations, rewards, terminations, truncations and infos, each by rover.

        Raises:
            ValueError: An action does not fit the model's outputs. Nothing has happened.
            FlockmqError: An agent or the simulator has crashed, or no episode is running.
        """
        episode, rovers = self._running, self.agents
        if not rovers:
            raise NotStarted("the episode is over; call `reset`")
        if unknown := actions.keys() - set(rovers):
            raise ValueError(
                f"there is no rover {min(unknown)!r}; pass an action for each of {', '.join(rovers)}"
            )
        outputs = {rover: self._model.outputs_of(action) for rover, action in actions.items()}
        self.agents = []  # a crash ends the episode
        episode.advance(outputs)
        with episode.clocks():
            reward = self._reward
            rewards = {rover: float(reward(self, rover)) if reward else 0.0 for rover in rovers}
            is_done = bool(self._is_done and self._is_done(self))
        is_truncated = not is_done and episode.time_s >= self._seconds - 1e-3
        self.agents = [] if is_done or is_truncated else rovers
        observations, infos = self._observe()
        ends = dict.fromkeys(rovers, is_done), dict.fromkeys(rovers, is_truncated)
        return observations, rewards, *ends, infos

    def policy(
        self, version: str | int | None = None
    ) -> Callable[[Mapping[str, dict[str, Any]]], dict[str, dict[str, Any]]]:
        """Return a version of the folder's model as a function from the rovers' observations to their actions.

        A recurrent model keeps a state for each rover, which begins anew with each episode.

        Args:
            version: As in the constructor; by default the environment's own.
        """
        model = self._model if version is None else self._find_model(version)
        backends: dict[str, Backend] = {}
        began: dict[str, Episode | None] = {}

        def act(rover: str, observation: dict[str, Any]) -> dict[str, Any]:
            if (key := rover if model.info.streams else "") not in backends:
                backends[key] = model.load()
            backend, episode = backends[key], self._episode
            run = backend.run
            if model.info.streams and episode is not None and began.get(rover) is episode:
                run = backend.step if rover in episode.runs else backend.peek
            began[rover] = episode
            outputs = run([observation[tensor.name] for tensor in model.info.inputs])
            named = zip(model.info.outputs, outputs, strict=True)
            return {tensor.name: array.copy() for tensor, array in named}

        return lambda observations: {rover: act(rover, one) for rover, one in observations.items()}

    def close(self) -> None:
        """End the episode's threads. Idempotent."""
        episode, self._episode, self.agents = self._episode, None, []
        if episode is not None:
            atexit.unregister(episode.close)
            episode.close()

    @property
    def _running(self) -> Episode:
        if self._episode is None:
            raise NotStarted("the environment has no episode; call `reset`")
        return self._episode

    def _observe(self) -> tuple[dict[str, dict[str, Any]], dict[str, dict[str, Any]]]:
        episode = self._running
        runs = {rover: episode.last_runs[rover] for rover in self.possible_agents}
        return {rover: dict(run.inputs) for rover, run in runs.items()}, {
            rover: {"rows": dict(run.rows), "is_new": rover in episode.runs}
            for rover, run in runs.items()
        }

    def _find_model(self, version: str | int | None) -> FolderModel:
        models = self._folder.models()
        if version is None:
            models.lowest(models.main)  # says where to save the first one
            return FolderModel(models, models.numbered(models.main)[-1])
        return FolderModel(models, models.find(str(version)))


def _check(config: Config) -> None:
    """Raise `ConfigError` unless the settings' model gets all its inputs from the agents' reports."""
    check_sensors(config)
    if config.model is None or config.model.features != INPUTS_FACTORY:
        raise ConfigError("training needs [model] with `inputs` in rover.toml")
    for table, is_used in {"[sensor]": config.sensors, "[[command]]": config.command}.items():
        if is_used:
            raise ConfigError(
                f"{table} of rover.toml does not run in training; let the agent read the sensors and drive the motors"
            )


def _check_splits(splits: Iterable[Any], rovers: list[str]) -> tuple[Split, ...]:
    """Return the splits that a user has passed. Raises `ConfigError`."""
    checked = []
    for split in splits:
        is_triple = isinstance(split, tuple | list) and len(split) == 3
        if not (is_triple and rises(0, *split[:2]) and isinstance(split[2], _NAME_LISTS)):
            raise ConfigError(f"splits has {split!r}; {_SPLIT_FORM}")
        if unknown := [name for name in split[2] if name not in rovers]:
            raise ConfigError(
                f"splits names {unknown[0]!r}, but the rovers are {', '.join(rovers)}"
            )
        checked.append(Split(split[0], split[1], frozenset(split[2])))
    return tuple(checked)

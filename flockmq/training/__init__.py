"""A swarm's folder as a training environment, with the inputs that its model really gets. It needs the extra `train`.

environment   `SwarmEnv`, the interface of PettingZoo
episode       one run of the folder's agents and simulator on virtual time
rover         the parts of a device that turn an agent's reports into a model's inputs
policy_part   stands in for the model: it hands out the inputs, and publishes the action as a result
node, radio   stand in for the broker and the mesh
folder_model  a version of the folder's model, for the spaces and as a policy
"""

from importlib.util import find_spec

if find_spec("pettingzoo") is None:
    raise ModuleNotFoundError(
        "flockmq.training needs PettingZoo; install it with `pip install pettingzoo`, or with the extra `train`",
        name="pettingzoo",
    )

from flockmq.training.environment import SwarmEnv

__all__ = ["SwarmEnv"]

"""`[agent]` of device.toml: how a board supervises the agent of a swarm's folder."""

from typing import Annotated

from msgspec import Meta

from flockmq_agent.core.config.tables.types import ConfigTable


class AgentConfig(ConfigTable, frozen=True):
    """`[agent]`: how a board supervises `agent.py`. The installer's `--swarm` applies these keys."""

    restart_after_s: Annotated[float, Meta(ge=1, le=3_600)] | None = None
    """Restarts the agent once it is lost and has sent no heartbeat for this long. It is first interrupted as with
    Ctrl-C, so that it can stop its motors. Default: an agent that hangs is not restarted."""
    start_s: Annotated[float, Meta(ge=5, le=3_600)] = 60
    """How long the agent may take for its first heartbeat. After an update, the installer waits as long for heartbeats
    and results."""

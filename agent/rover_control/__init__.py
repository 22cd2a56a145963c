"""Runs a rover's agent, so that slow or failing hardware does not delay a stop.

flockmq supplies this package to agents on your machine, in Compose and on boards. It imports only the standard library
and paho-mqtt, because the rest of flockmq is not installed in an agent's container.

    agent, report, result      what a user's agent is written with; they have no I/O, threads or clocks
    runner, steps, connection  `run`, which connects such an agent to its device and its hardware
    control, traced_results    `Control`, for an agent that has its own aiomqtt client and event loop
    decision, pace             the safety rules, without I/O
    motors, gate, reads        apply them to the hardware, for both kinds of agent
    hardware, supervisor       start the hardware, and stop its motors when the agent exits
    stop_motors                the program that does so after the agent has been killed
"""

from rover_control.agent import Agent
from rover_control.control import Control
from rover_control.errors import StoppedError
from rover_control.report import Report
from rover_control.result import Result
from rover_control.runner import run

__all__ = ["Agent", "Control", "Report", "Result", "StoppedError", "run"]

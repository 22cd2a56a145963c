"""`Control`, which gives the rules of `decision.py` to an agent that has its own aiomqtt client and event loop.

Agents from earlier releases use it, so its names and arguments must not change.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
import re
import select
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from rover_control.decision import CHECK_S
from rover_control.gate import Gate
from rover_control.motors import MOTORS_TOPIC, STOP_TOPIC, Motors
from rover_control.process import Process
from rover_control.reads import Reads
from rover_control.supervisor import supervise
from rover_control.traced_results import TracedResults

if TYPE_CHECKING:
    from collections.abc import Callable

RESULT_TOPICS: Final = re.compile(r"flock/v1/[^/]+/inference/[^/]+/[^/]+")
ANSWER_S = 1
"""How long `obey` waits for the retained reasons. A device answers at once, unless it is still starting."""
STOPPING_S: Final = 0.005
"""How often a read checks whether the stop before it is done. That usually takes less."""
UNANSWERED: Final = (
    "its device has not said yet whether it may move; if this lasts, the device's config file lacks the line "
    'swarm = "FOLDER"'
)
NOT_LISTENING: Final = (
    "the agent cannot hear its device; if this lasts, check that it calls `await control.obey(mqtt)` each time it "
    "connects, and does not block its event loop"
)
UNDECLARED: Final = (
    "the agent calls `control.steer`, but has not declared a joystick, so the model could drive before the hand-over; "
    "add the line `control.steer(0)` before `control.run`, with the arguments for `drive` that stop your rover, "
    "such as `control.steer((0, 0))` for steering and throttle"
)


class Control:
    """Sends the newest command to the motors, and stops them if the next command or a sensor read is overdue.

    The rover moves only while the agent can hear its device: it has called `obey` on an open connection, whose event
    loop is not blocked, and the device repeats its stop signal. A command with NaN, infinity or None stops the rover.

    If the agent has a joystick, `drive` is ignored until `steer(None)` hands over. This applies each time the agent
    starts or reconnects. A `stick` method of the rover declares a joystick, and so does a call of `steer` before `run`.

    Args:
        rover: The hardware, with the methods `drive` and `stop`. Both are called from the same thread.
        timeout_s: How long a result or a joystick command stays valid, and how long a read may take.
    """

    def __init__(self, rover: Any, timeout_s: float) -> None:
        self.rover = rover
        self._process = Process()
        self._reads = Reads(rover, self._process)
        # aiomqtt does not tell when its connection closes, so the motor thread checks that often.
        self._motors = Motors(rover, timeout_s, self._process, self._reads, NOT_LISTENING, CHECK_S)
        Gate(rover, self._motors, self._process)
        self._timeout_s = timeout_s
        self._results = TracedResults(timeout_s)
        self._is_connected: object = None
        """The function that checks the newest connection."""
        self._has_started = False

    def drive(self, *command: Any) -> None:
        """Send a command to the motors. It replaces any earlier command that is still waiting.

        The command is as old as the inference result that the agent has read for it, and stops the rover if that is
        too old. If the agent has a joystick, the command is ignored unless the joystick has handed over.

        Args:
            command: Any values, such as a speed, or steering and throttle. They are passed to the rover's `drive`.
        """
        self._motors.drive(command, self._results.date(command), self._timeout_s)

    def steer(self, stick: Any) -> None:
        """Send a joystick command to the motors. It overrides `drive`, and works even if the model's camera has failed.

        Call this repeatedly. If the calls stop, the rover stops too. The model never takes over by itself.
        If no joystick was declared before `run`, this stops the rover and ends the agent.

        Args:
            stick: The value for the rover's `drive`, or a list, tuple or array of its arguments. None hands over to
                the model, and the rover stops until the next `drive`.
        """
        if self._has_started and not self._motors.has_joystick:
            self._motors.withdraw()
            self._process.end(SystemExit(UNDECLARED))
        else:
            self._motors.steer(stick)

    def stop(self) -> None:
        """Stop the rover until the next command."""
        self._motors.stop()

    async def obey(self, mqtt: Any) -> None:
        """Let the device stop the rover, for example after a camera failure or `flockmq swarm stop`.

        Call this each time the agent connects. Stop requests bypass `mqtt.messages`, so unread messages do not delay
        them. Once the rover's `stop` has returned, the device is told so, and `flockmq swarm stop` lists the rover as
        stopped. A joystick must hand over again, because the agent may not have read it while it was disconnected.

        From then on, an agent that is slower than a model gets only the newest result from `mqtt.messages`.

        Args:
            mqtt: The connected `aiomqtt.Client`.
        """
        next_beat: asyncio.Handle | None = None

        def on_message(_client: object, _data: object, message: Any) -> None:
            motors.on_signal(message.payload)
            has_answered.set()

        def enqueue(message: Any) -> None:
            if not (is_current() and RESULT_TOPICS.fullmatch(str(message.topic))):
                type(messages).put_nowait(messages, message)
                return
            # A retained result may have any age.
            self._results.hold(message, -math.inf if message.retain else motors.note_result())
            catch_up()

        def send_report(report: str) -> None:
            with contextlib.suppress(RuntimeError):  # the connection's event loop has ended
                loop.call_soon_threadsafe(paho.publish, MOTORS_TOPIC, report)

        def is_connected() -> bool:
            return paho.socket() is connection

        def is_current() -> bool:
            return self._is_connected is is_connected and is_connected()

        def catch_up() -> None:
            """Hand out the results once the socket is empty, since it may contain newer ones."""
            nonlocal next_beat
            if next_beat is not None:
                next_beat.cancel()
            if not is_current():
                return
            if _has_unread_data(connection):
                next_beat = loop.call_soon(catch_up)  # aiomqtt reads one message in each turn
            else:
                motors.note_listening()
                self._results.hand_out(messages)
                next_beat = loop.call_later(motors.beat_s, catch_up)

        paho = mqtt._client  # noqa: SLF001 - aiomqtt has no callbacks or connection state of its own
        connection = paho.socket()  # a client that reconnects gets another
        messages = mqtt._queue  # noqa: SLF001 - aiomqtt has no hook for incoming messages
        loop, motors = asyncio.get_running_loop(), self._motors
        self._is_connected = is_connected
        motors.on_connect(is_connected, send_report)
        self._results.forget_waiting()
        messages.put_nowait = enqueue
        catch_up()
        has_answered = asyncio.Event()
        paho.message_callback_add(STOP_TOPIC, on_message)
        await mqtt.subscribe(STOP_TOPIC)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(ANSWER_S):
                await has_answered.wait()
        if not has_answered.is_set():
            motors.set_stop_reasons({"unknown": UNANSWERED})

    def hangs(self) -> bool:
        """Return whether a motor command or a sensor read has been running for longer than the timeout."""
        return self._motors.hangs()

    async def read(self, sensor: Callable[[], Any]) -> Any:
        """Call a sensor in a daemon thread, so that a hanging read cannot keep the agent from exiting.

        Only different methods of the rover are read at the same time. Any other callable, such as a lambda, runs alone.
        A `functools.partial` counts as the callable that it wraps.

        If the sensor raises an exception, so does this method. The agent exits unless it catches the exception. That
        also applies in a background task, and after the caller has stopped waiting.

        The call waits for an earlier `stop`. If it calls the rover's `drive` during a stop, it ends and returns None.
        """
        while self._motors.is_stopping():  # noqa: ASYNC110 - the motors have a thread of their own
            await asyncio.sleep(STOPPING_S)
        return await self._reads.read(sensor)

    def run(self, agent: Callable[..., None], *arguments: object) -> None:
        """Run the agent until it returns, a signal arrives or any thread fails. Then stop the motors."""
        self._has_started = True
        self._motors.withdraw()  # an earlier `steer` has only declared the joystick
        supervise(partial(agent, *arguments), self._process, self._motors, self._reads)


def _has_unread_data(connection: Any) -> bool:
    poll = select.poll()
    poll.register(connection, select.POLLIN)
    return bool(poll.poll(0))

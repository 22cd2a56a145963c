"""amqtt plugins like those of users: working, failing and unsupported ones."""

import asyncio
import threading
from dataclasses import dataclass
from typing import ClassVar

from amqtt.contexts import Action
from amqtt.plugins.base import BaseAuthPlugin, BasePlugin, BaseTopicPlugin


class OnlyNames(BaseAuthPlugin):
    """Accepts clients with listed names, and publishes the others' names."""

    @dataclass
    class Config:
        names: list[str]

    async def authenticate(self, *, session) -> bool:
        if session.username in self.config.names:
            return True
        await self.context.broadcast_message("alarm/login", (session.username or "").encode())
        return False


class RemembersLogins(BaseAuthPlugin):
    """Accepts everybody, and retains the newest user name."""

    async def authenticate(self, *, session) -> bool:
        await self.context.retain_message("last/login", session.username.encode(), 1)
        return True


class Secrets(BaseTopicPlugin):
    """Allows topics that contain `secret` only to the user `boss`, and records each question."""

    asked: ClassVar[list[tuple[str, str]]] = []

    async def topic_filtering(self, *, session=None, topic=None, action=None) -> bool:
        self.asked.append((str(action), topic))
        await asyncio.sleep(0)
        return session.username == "boss" or "secret" not in topic


class Denies(BaseTopicPlugin):
    """Gives or raises the answer that a test has set for an action and a first level, and allows everything else."""

    answers: ClassVar[dict[tuple[str, str], bool | Exception]] = {}

    async def topic_filtering(self, *, session=None, topic=None, action=None) -> bool:
        answer = self.answers.get((str(action), topic.partition("/")[0]), True)
        if isinstance(answer, Exception):
            raise answer
        return answer


class Answers0(BaseAuthPlugin):
    """Gives the configured answer for each client."""

    @dataclass
    class Config:
        answer: bool | None

    async def authenticate(self, *, session) -> bool | None:
        return self.config.answer


class Answers1(Answers0):
    """Does the same under another path, since each class can be configured once."""


class Inspects(BaseAuthPlugin):
    """Prints the client, and looks for sessions and retained messages."""

    async def authenticate(self, *, session) -> bool:
        context = self.context
        found = [*context.sessions, *context.subscriptions, *context.retained_messages]
        return bool(f"{session}") and not found and context.get_session(session.client_id) is None


class Subscribes(BaseAuthPlugin):
    """Subscribes for each client, which cannot work."""

    async def authenticate(self, *, session) -> bool:
        await self.context.add_subscription(session.client_id, "t", 0)
        return True


class Unreliable(BaseAuthPlugin, BaseTopicPlugin):
    """Raises, hangs, or blocks until `free` is set, if the user name or topic is `raise`, `hang` or `block`."""

    free = threading.Event()

    async def authenticate(self, *, session) -> bool:
        return await self.act(session.username)

    async def topic_filtering(self, *, session=None, topic=None, action=None) -> bool:
        return action == Action.SUBSCRIBE or await self.act(topic)

    async def act(self, what: str) -> bool:
        if what == "raise":
            raise ZeroDivisionError("broken plugin")
        if what == "hang":
            await asyncio.Event().wait()
        if what == "block":
            self.free.wait()
        return True


class DoesNotStart(BaseAuthPlugin):
    async def on_broker_pre_start(self) -> None: ...

    def __init__(self, context) -> None:
        super().__init__(context)
        raise OSError("no such server")


class Listens(BasePlugin):
    """Has no supported function."""


class WantsMessages(BaseAuthPlugin):
    async def on_broker_message_received(self, *, client_id, message) -> None: ...

"""Who gets a confidential message, such as a picture of a camera that is being recorded."""

import pytest

from flockmq_broker.security.users.passwords import hash_password
from flockmq_broker.security.users.users_file import Anonymous, Users, UsersAt
from tests.broker.server.clients.harness import client, running
from tests.support.users import written

TOPIC = "local/flockmq/picture"


@pytest.mark.usefixtures("quick_hashes")
@pytest.mark.parametrize(
    ("role", "rule", "topic_filter", "gets"),
    [
        ("operator", "", TOPIC, True),
        ("device", "", TOPIC, True),
        ("viewer", "", TOPIC, False),
        ("operator", "", "#", False),
        ("operator", "", f"$share/all/{TOPIC}", False),
        ("device", "topic read local/#", TOPIC, True),
        ("device", "topic read home/#", TOPIC, False),
    ],
)
async def test_message_needs_the_role_the_acl_and_its_exact_topic(
    tmp_path, role, rule, topic_filter, gets
):
    lines = (
        f"anna {role} {hash_password(b'secret')}",
        *(("[acl]", "user anna", rule) if rule else ()),
    )
    users = UsersAt(Users(written(tmp_path / "users", *lines)), Anonymous.REFUSED)
    async with (
        running(users=users) as node,
        client(node, "one", username="anna", password=b"secret") as anna,
    ):
        assert await anna.subscribe(topic_filter) == 0
        node.broker.send_confidential(TOPIC, b"face")
        assert await anna.messages() == ([(0, TOPIC, b"face")] if gets else [])

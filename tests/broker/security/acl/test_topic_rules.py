"""Per-user topic rights from an ACL file of Mosquitto: the same results as there, and no way around them."""

import os
import pwd
from random import Random
from types import SimpleNamespace

import pytest

from flockmq_broker.base.errors import UsersUnusable
from flockmq_broker.mqtt import packets
from flockmq_broker.security.acl.topic_rules import Acl
from flockmq_broker.security.users.users_file import Anonymous, Users, UsersAt, read_users
from tests.broker.optional.bridge.brokers import foreign, needs_mosquitto
from tests.broker.server.clients.harness import client, connect_packet, running, socket_to
from tests.support.users import MOSQUITTO_7, MOSQUITTO_PASSWORD, written

USERS = [f"{name}:{MOSQUITTO_7}" for name in ("admin", "anna", "bob", "a+")]
ADMIN = "user admin\ntopic #"
ACL = """
topic read news/#
# anna's own lines come before the patterns
user anna
topic home/#
topic deny home/alarm/#
topic write  news/with space
topic read boards/+/secret

pattern boards/%c/#
pattern read people/%u
pattern deny boards/%c/secret
"""
HOME, ALARM, NEWS = "home", "home/alarm", "news/with space"
OWN, SECRET, OTHER = "boards/one/x", "boards/one/secret", "boards/two/x"
TOPICS = [HOME, ALARM, NEWS, OWN, SECRET, OTHER, "people/anna", "people/bob", "people/"]
RESULTS = {
    ("anna", "one"): ({HOME, OWN, SECRET, "people/anna"}, {HOME, NEWS, OWN}),
    ("bob", "one"): ({OWN, "people/bob"}, {OWN}),
    (None, "one"): ({NEWS, OWN}, {OWN}),
    ("anna", "+"): ({HOME, SECRET}, {HOME, NEWS}),
    ("a+", "one"): (set(), set()),
}
"""By user and client id: the topics that the client can read, and those that it can write."""


def login(user):
    return {} if user is None else {"username": user, "password": MOSQUITTO_PASSWORD}


async def passed(sender, receiver, topics):
    """Publish on each topic, and return those on which the message arrives."""
    for number, topic in enumerate(topics, 1):
        body = packets.string_field(topic) + number.to_bytes(2, "big")
        sender.send(bytes((0x32, len(body))) + body)
    await sender.rest()
    return {topic for _, topic, _ in await receiver.messages()}


async def rights(node, user, client_id, topics):
    async with (
        client(node, "admin", **login("admin")) as admin,
        client(node, client_id, **login(user)) as tried,
    ):
        assert await tried.subscribe("#") == 0
        readable = await passed(admin, tried, topics)
        assert await admin.subscribe("#") == 0
        return readable, await passed(tried, admin, topics)


def flockmq(folder, acl, *users, **options):
    path = written(folder / "users", *USERS, *users, "[acl]", acl, ADMIN)
    return running(users=UsersAt(Users(path), Anonymous.DEVICE), **options)


def mosquitto(folder, acl):
    settings = (
        f"user {pwd.getpwuid(os.geteuid()).pw_name}\n"
        f"password_file {written(folder / 'passwords', *USERS)}\n"
        f"acl_file {written(folder / 'acl', acl, ADMIN)}\n"
    )
    return foreign("mosquitto", folder, settings)


async def test_clients_read_and_write_only_their_topics(tmp_path):
    async with flockmq(tmp_path, ACL) as node:
        assert {who: await rights(node, *who, TOPICS) for who in RESULTS} == RESULTS
        assert "the ACL in the users file does not allow it" in node.broker.counters.last_forbidden


def random_acl(random):
    lines = []
    for user in ("", "user anna", "user bob"):
        lines.append(user)
        for _ in range(random.randrange(6)):
            levels = random.choices(["one", "anna", "+", "%c", "%u"], k=random.randrange(3))
            levels.append(random.choice(["one", "anna", "+", "#", "#"]))
            access = random.choice(["", "read", "write", "readwrite", "deny"])
            lines.append(f"{random.choice(['topic', 'pattern'])} {access} {'/'.join(levels)}")
    return "\n".join([*lines, "user admin"])


@needs_mosquitto
@pytest.mark.slow
@pytest.mark.parametrize("seed", range(30))
async def test_results_equal_those_of_mosquitto(tmp_path, seed):
    acl = random_acl(Random(seed)) if seed else ACL
    words = ["one", "anna", "bob"]
    topics = [*TOPICS, *words, *(f"{a}/{b}{c}" for a in words for b in words for c in ("", "/one"))]
    async with flockmq(tmp_path, acl) as node, mosquitto(tmp_path, acl) as broker:
        for who in RESULTS:
            theirs = await rights(SimpleNamespace(broker=broker), *who, topics)
            assert await rights(node, *who, topics) == theirs, who


async def test_rules_hold_for_retained_values_system_topics_and_wills(tmp_path):
    async with flockmq(tmp_path, ACL) as node, client(node, "admin", **login("admin")) as admin:
        for topic in (HOME, ALARM):
            admin.send(bytes((0x31, len(topic) + 3)) + packets.string_field(topic) + b"x")
        await admin.subscribe("$SYS/#")
        assert await admin.messages() == []
        async with client(node, "one", will=(ALARM, b"gone", 0, True), **login("anna")) as anna:
            await anna.subscribe("#")
            assert [topic for _, topic, _ in await anna.messages()] == [HOME]
        assert node.broker.counters.forbidden == 1


@pytest.mark.parametrize("qos", [0, 1])
async def test_shared_subscription_skips_a_member_that_may_not_read_a_topic(tmp_path, qos):
    async with (
        flockmq(tmp_path, ACL) as node,
        client(node, "admin", **login("admin")) as admin,
        client(node, "one", **login("bob")) as one,
        client(node, "two", **login("bob")) as two,
    ):
        for member in (one, two):
            assert await member.subscribe("$share/all/boards/#") == 0
        for number in range(1, 5):
            admin.send(
                packets.publish_frame(qos << 1, packets.string_field(OWN), b"", qos * number)
            )
        await admin.rest()
        assert (len(await one.messages()), await two.messages()) == (4, [])


@pytest.mark.parametrize(("user", "topic"), [("bob", HOME), ("anna", ALARM), ("anna", NEWS)])
async def test_client_that_may_read_no_job_cannot_use_up_those_of_others(tmp_path, user, topic):
    jobs = f"$share/workers/{topic}"
    async with flockmq(tmp_path, ACL) as node, client(node, "admin", **login("admin")) as admin:
        async with client(node, "worker", clean=False, **login("admin")) as worker:
            await worker.subscribe(jobs, 1)
        async with client(node, "other", **login(user)) as other:
            assert await other.subscribe(jobs, 1) == packets.SUBACK_REFUSED
            assert await passed(admin, other, [topic]) == set()
            async with client(node, "worker", clean=False, **login("admin")) as worker:
                assert [each for _, each, _ in await worker.messages()] == [topic]


async def test_operator_is_exempt_and_a_viewer_still_writes_nothing(tmp_path):
    users = f"olga operator {MOSQUITTO_7}", f"vera viewer {MOSQUITTO_7}"
    async with flockmq(tmp_path, ACL, *users) as node:
        assert await rights(node, "olga", "one", TOPICS) == (set(TOPICS), set(TOPICS))
        assert await rights(node, "vera", "one", TOPICS) == ({OWN}, set())


@pytest.mark.parametrize(
    ("acl", "code"),
    [(ACL, 5), ("topic write #", 5), ("topic #\ntopic deny a", 5), ("topic mesh/v1/#", 0)],
)
async def test_plain_link_needs_a_rule_since_it_carries_all_topics(tmp_path, acl, code):
    async with flockmq(tmp_path, acl) as node, socket_to(node) as raw:
        raw.send(connect_packet("mesh-other"))
        await raw.expect(packets.CONNACK, bytes((0, code)))
        assert ("mesh/v1/#" in node.broker.counters.last_login_refused) == bool(code)


async def test_reload_changes_the_rights_of_connected_clients(tmp_path):
    async with (
        flockmq(tmp_path, ACL) as node,
        client(node, "admin", **login("admin")) as admin,
        client(node, "one", **login("anna")) as anna,
    ):
        await anna.subscribe("home/#")
        assert await passed(admin, anna, [HOME, ALARM]) == {HOME}
        await admin.subscribe("home")
        assert await passed(anna, admin, [HOME]) == {HOME}
        written(tmp_path / "users", *USERS, "[acl]", ADMIN, "user anna", f"topic read {ALARM}")
        node.broker.reload_users()
        assert await passed(admin, anna, [HOME, ALARM]) == {ALARM}
        assert await passed(anna, admin, [HOME]) == set()


async def test_first_acl_disconnects_the_clients_that_it_limits(tmp_path):
    path = written(tmp_path / "users", *USERS, f"olga operator {MOSQUITTO_7}")
    async with (
        running(users=UsersAt(Users(path), Anonymous.DEVICE)) as node,
        client(node, "one", **login("anna")) as anna,
        client(node, "two") as nobody,
        client(node, "three", **login("olga")) as olga,
    ):
        written(path, path.read_text(), "[acl]", ACL)
        node.broker.reload_users()
        assert await anna.closed() == await nobody.closed() == []
        await olga.quiet()


async def test_damaged_file_gives_clients_without_a_name_no_further_topics(tmp_path):
    async with flockmq(tmp_path, ACL) as node, client(node, "admin", **login("admin")) as admin:
        written(tmp_path / "users", "damaged")
        node.broker.admission.users.refresh()
        async with client(node, "one") as nobody:
            await nobody.subscribe("#")
            assert await passed(admin, nobody, TOPICS) == {NEWS, OWN}


@pytest.mark.parametrize(
    ("acl", "everything"),
    [
        ("topic #", True),
        ("topic read #\npattern write #\ntopic deny $SYS/#", True),
        ("topic read #", False),
        ("topic #\ntopic deny a", False),
        ("topic +/#", False),
    ],
)
def test_only_reading_and_writing_all_topics_counts_as_everything(acl, everything):
    assert Acl(acl, "acl").rules_for(None, "one").allow_everything == everything


@pytest.mark.parametrize(
    ("line", "reason"),
    [
        ("topic subscribe a", "has the access 'subscribe'; use read, write"),
        ("topic read a/#/b", "has 'a/#/b', which is not a topic filter"),
        ("pattern", "has '', which is not a topic filter"),
        ("user", "is not `user NAME`"),
        (USERS[0], "is not `user NAME`"),
    ],
)
def test_invalid_line_is_named(tmp_path, line, reason):
    with pytest.raises(UsersUnusable, match=f"line 3 of the users file .* {reason}") as raised:
        read_users(written(tmp_path / "users", USERS[1], "[acl]", line))
    assert MOSQUITTO_7 not in str(raised.value)

"""Which topics cross between amqtt's clients and the fleet, by `in`, `out` and the rights of the device's user."""

import asyncio

import pytest

from flockmq_broker.server.admission.topic_access import AccessUndecidedError
from flockmq_broker.server.clients.amqtt_port import rules as module
from flockmq_broker.server.clients.amqtt_port.rules import ForwardingFilter, ForwardingRules, Rule

BOTH_WAYS, CLOSED = Rule(2, 2), Rule(None, None)


def rules_of(inward=None, outward=None, *, is_public=False, has_user=False):
    inward, outward = (
        each and [ForwardingFilter(*entry) for entry in each] for each in (inward, outward)
    )
    return ForwardingRules(inward, outward, is_public=is_public, has_user=has_user)


class User:
    """The device's user at the topic plugins, who may do all that is not `denied`."""

    def __init__(self, rules, *denied):
        self.denied, self.questions = set(denied), []
        rules.set_user(self.may, is_refused=False)

    async def may(self, action, topic):
        self.questions.append((action, topic))
        return (action, topic) not in self.denied


@pytest.mark.parametrize("limit", [{"inward": []}, {"outward": []}, {"has_user": True}], ids=str)
def test_port_is_open_only_without_any_limit(limit):
    for rules, is_open in (rules_of(), True), (rules_of(**limit), False):
        assert rules.is_open == is_open
        rules.set_user(None, is_refused=False)
        assert rules.is_open == is_open
        User(rules)
        assert not rules.is_open


@pytest.mark.parametrize(
    ("topic", "rule"),
    [
        ("up/slow", Rule(0, None)),
        ("up/fast", Rule(1, None)),
        ("down/plain", Rule(None, 0)),
        ("down/kept", Rule(None, 2, has_keep=True)),
        ("down/value", Rule(None, 1, is_retained=True)),
        ("both", Rule(1, 1)),
        ("other", CLOSED),
        ("$shadow/x", CLOSED),
        ("$SYS/broker/uptime", BOTH_WAYS),
    ],
)
def test_topic_gets_the_most_that_any_matching_filter_gives(topic, rule):
    inward = [("up/#", 0), ("up/fast", 1), ("both", 1), ("$shadow/#", 1)]
    outward = [("down/#", 0), ("down/kept", 2, False, 60), ("down/value", 1, True)]
    assert rules_of(inward, [*outward, ("both", 1, True)]).rule(topic) == rule


def test_topics_of_links_never_cross():
    assert rules_of().rule("mesh/a/b") == CLOSED


def test_servers_statistics_give_way_to_those_of_a_plugin():
    rules = rules_of()
    assert rules.rule("$SYS/broker/uptime").outward_qos == 2
    rules.hide_statistics()
    assert rules.rule("$SYS/broker/uptime").outward_qos is None


@pytest.mark.parametrize(
    ("outward", "is_public", "passing"),
    [
        (None, False, {"#", "a/#", "a/b", "local/x"}),
        (None, True, {"#", "a/#", "a/b", "local/x"}),
        ([("#", 1)], False, {"a/#", "a/b"}),
        ([("a/+", 1), ("local/#", 1)], True, {"a/b", "local/x"}),
        ([], False, set()),
    ],
)
def test_filter_passes_only_if_all_of_its_topics_do(outward, is_public, passing):
    rules = rules_of(None, outward, is_public=is_public)
    assert set(filter(rules.passes_all, ["#", "a/#", "a/b", "local/x"])) == passing
    User(rules)
    assert not rules.passes_all("a/b")


def test_nothing_crosses_while_the_users_password_is_refused():
    rules = rules_of(has_user=True)
    for is_refused in False, True, False:
        rules.set_user(None, is_refused=is_refused)
        assert rules.rule("t") == (CLOSED if is_refused else BOTH_WAYS)
        assert rules.passes_all("t") != is_refused


@pytest.mark.virtual_time
@pytest.mark.parametrize(
    ("denied", "rule"),
    [
        (("publish", "other"), Rule(2, 1)),
        (("publish", "a/b"), Rule(2, None)),
        (("receive", "a/b"), Rule(None, 1)),
        (("subscribe", "a/b"), Rule(0, 1)),
    ],
)
async def test_users_rights_narrow_each_direction_and_are_counted_if_they_do(denied, rule):
    rules = rules_of([("a/#", 0), ("a/b", 2)], [("a/#", 1)])
    User(rules, denied)
    assert await rules.decide("a/b") == rule
    await asyncio.sleep(0.1)
    assert (rules.denials, rules.last_denied) == ((0, "") if rule == Rule(2, 1) else (1, "a/b"))


@pytest.mark.virtual_time
@pytest.mark.parametrize(
    ("inward", "enters"), [(None, False), ([("#", 1)], False), ([("a/#", 1)], True)]
)
async def test_right_to_a_filter_counts_only_if_in_names_that(inward, enters):
    rules = rules_of(inward)
    user = User(rules, ("subscribe", "a/b"))
    assert ((await rules.decide("a/b")).inward_qos is not None) is enters
    assert ("subscribe", "#") not in user.questions
    rules.close()


@pytest.mark.virtual_time
async def test_plugins_are_asked_only_about_what_the_filters_let_cross():
    rules = rules_of([("up", 1)], [])
    user = User(rules)
    assert [rules.rule("other"), rules.rule("$SYS/x")] == [CLOSED, BOTH_WAYS]
    assert await rules.decide("up") == Rule(1, None)
    await asyncio.sleep(0.1)
    assert user.questions == [("subscribe", "up"), ("receive", "up")]


@pytest.mark.virtual_time
async def test_decision_holds_for_a_second_and_then_until_it_is_renewed():
    rules = rules_of()
    user = User(rules)
    with pytest.raises(AccessUndecidedError):
        rules.rule("t")
    await asyncio.sleep(0.1)
    user.denied.add(("publish", "t"))
    for wait_s in 0.8, 0.2, 0:
        assert rules.rule("t") == BOTH_WAYS
        await asyncio.sleep(wait_s)
    assert rules.rule("t") == Rule(2, None)


@pytest.mark.virtual_time
async def test_closed_rules_ask_no_more():
    rules = rules_of()
    user = User(rules)
    with pytest.raises(AccessUndecidedError):
        rules.rule("t")
    rules.close()
    await asyncio.sleep(1)
    assert not user.questions


@pytest.mark.virtual_time
async def test_older_half_of_too_many_decisions_is_forgotten(monkeypatch):
    monkeypatch.setattr(module, "_DECISIONS_MAX", 6)
    rules = rules_of()
    user = User(rules)
    for topic in "abcdefg":
        await rules.decide(topic)
    user.questions.clear()
    for topic in "gfedc":
        await rules.decide(topic)
    assert {topic for _, topic in user.questions} == {"c"}
    rules.close()

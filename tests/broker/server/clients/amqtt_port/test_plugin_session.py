"""How amqtt's plugins see a login, and under which id the server knows it."""

import pytest

from flockmq_broker.mqtt.client_packets import ACCEPTED, Connect
from flockmq_broker.server.clients.amqtt_port.plugin_session import PluginSession, server_id
from flockmq_broker.topics.topic_names import forbidden_character


@pytest.mark.parametrize("stem", ["x" * 2_000, "bell\a" + "x" * 30], ids=["long", "control"])
def test_id_that_the_server_would_refuse_gets_a_usable_one_of_its_own(stem):
    one, other = server_id(f"{stem}1"), server_id(f"{stem}2")
    assert one != other
    assert len(one) < 100
    assert not forbidden_character(one)


def test_usable_id_stays():
    assert server_id("cart") == "cart"


def test_session_has_the_states_and_defaults_of_amqtts_own():
    login = PluginSession(Connect(ACCEPTED, "cart"), ("127.0.0.1", 7), None)

    def states():
        machine = login.transitions
        return machine.is_new(), machine.is_connected(), machine.is_disconnected()

    assert (login.will_flag, login.will_qos, login.will_retain) == (False, 0, False)
    assert (login.client_id, login.password, login.is_of_plugin) == ("cart", None, False)
    counts = login.inflight_in_count, login.inflight_out_count, login.retained_messages_count
    assert (states(), counts) == ((True, False, False), (0, 0, 0))
    login.set_connected(is_connected=False)
    assert states() == (False, False, True)
    assert (login.last_connect_time, bool(login.last_disconnect_time)) == (None, True)
    login.set_connected(is_connected=True)
    assert states() == (False, True, False)
    assert (bool(login.last_connect_time), login.last_disconnect_time) == (True, None)

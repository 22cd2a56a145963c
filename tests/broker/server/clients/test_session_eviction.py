"""Whose session goes when there are too many."""

from types import SimpleNamespace

from flockmq_broker.server.clients.sessions.session_expiry import least_used

HOUR = 3_600_000_000_000


def session(name, first, last, output=None):
    return SimpleNamespace(client_id=name, used_ns=(first, last), output=output)


def test_board_that_wakes_up_once_a_day_stays_and_phones_go():
    board = session("board", 0, 72 * HOUR)
    phones = [session(f"phone-{at}", (80 + at) * HOUR, (80 + at) * HOUR + 1) for at in range(3)]
    connected = session("connected", 0, 0, output="a connection")
    assert least_used([board, connected, *phones], phones[-1]) is phones[0]
    assert least_used([board, connected], phones[-1]) is board


def test_latest_session_goes_only_if_all_others_are_connected():
    latest = session("latest", 5, 6)
    assert least_used([session("a", 0, 0, output="a connection"), latest], latest) is latest

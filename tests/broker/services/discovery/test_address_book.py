"""Which addresses are kept, and which devices make room."""

from flockmq_broker.server.links.link import Neighbour
from flockmq_broker.services.discovery.address_book import KNOWN_MAX, AddressBook, AddressSource


def there(name, host="192.0.2.1", port=1883):
    return Neighbour(name, host, port)


def names(book):
    return {entry.neighbour.name for entry in book}


def test_only_new_addresses_are_returned():
    book = AddressBook("a")
    assert book.add(there("b"), AddressSource.MDNS, 1)
    assert not book.add(there("b"), AddressSource.MDNS, 2)
    assert book.add(there("b", port=1884), AddressSource.MDNS, 3)
    assert book.get("b").neighbour.port == 1884
    assert not book.add(there("a"), AddressSource.MDNS, 4), "this device itself"
    assert names(book) == {"b"}


def test_configured_addresses_count_before_announced_ones():
    book = AddressBook("a")
    book.add(there("b", "10.0.0.1"), AddressSource.CONFIGURED, 1)
    assert not book.add(there("b", "10.0.0.66"), AddressSource.MDNS, 2)
    assert not book.add(there("b", "10.0.0.67"), AddressSource.SEED, 2)
    book.withdraw("b", AddressSource.MDNS)
    assert book.get("b").neighbour.host == "10.0.0.1"
    assert not book.get("b").gone
    book.add(there("c", "10.0.0.66"), AddressSource.MDNS, 2)
    assert book.add(there("c", "10.0.0.1"), AddressSource.SEED, 3)
    assert book.get("c").source is AddressSource.SEED


def test_other_address_is_used_when_the_better_one_is_withdrawn():
    """Another device may have got the seed's address, while this one is still announced at its new one."""
    book = AddressBook("a")
    book.add(there("b", "10.0.0.1"), AddressSource.SEED, 1)
    assert not book.add(there("b", "10.0.0.2"), AddressSource.MDNS, 2)
    book.withdraw("b", AddressSource.SEED)
    known = book.get("b")
    assert (known.neighbour.host, known.source, known.gone) == (
        "10.0.0.2",
        AddressSource.MDNS,
        False,
    )
    assert book.add(there("b", "10.0.0.1"), AddressSource.SEED, 3) is known
    book.distrust("b", AddressSource.SEED)
    assert known.neighbour.host == "10.0.0.2"
    book.distrust("b", AddressSource.MDNS)
    assert not known.gone, "there is no other address"
    book.withdraw("b", AddressSource.MDNS)
    assert known.gone


def test_addresses_of_a_device_that_does_not_answer_are_used_in_turn():
    book = AddressBook("a")
    known = book.add(there("b", "10.0.0.1"), AddressSource.CONFIGURED, 1)
    book.try_another(known)
    assert known.neighbour.host == "10.0.0.1", "there is no other"
    book.add(there("b", "10.0.0.2"), AddressSource.MDNS, 2)
    book.try_another(known)
    assert known.neighbour.host == "10.0.0.2"
    assert not book.add(there("b", "10.0.0.2"), AddressSource.MDNS, 3)
    assert known.neighbour.host == "10.0.0.2", "this is no news"
    book.try_another(known)
    assert known.neighbour.host == "10.0.0.1"


def test_device_that_is_announced_again_is_back():
    book = AddressBook("a")
    entry = book.add(there("b"), AddressSource.MDNS, 1)
    entry.away_until_s = 100
    book.withdraw("b", AddressSource.MDNS)
    assert entry.gone
    assert book.add(there("b"), AddressSource.MDNS, 2) is entry
    assert not entry.gone
    assert entry.away_until_s == 0


def test_flood_of_fake_devices_displaces_none_that_answered():
    book = AddressBook("a")
    book.add(there("configured"), AddressSource.CONFIGURED, 0)
    for number in range(10):
        book.add(there(f"real-{number}"), AddressSource.MDNS, 0).answered = True
    for number in range(5000):
        assert book.add(there(f"bogus-{number}"), AddressSource.MDNS, 1)
        assert len(book) <= KNOWN_MAX
    assert book.evicted == 11 + 5000 - KNOWN_MAX
    assert {"configured", *(f"real-{number}" for number in range(10))} <= names(book)
    assert book.add(there("late"), AddressSource.MDNS, 2), "a real device still gets in"


def test_full_address_book_of_answering_devices_refuses_new_ones():
    book = AddressBook("a")
    for number in range(KNOWN_MAX):
        book.add(there(f"real-{number}"), AddressSource.MDNS, 0).answered = True
    assert not book.add(there("late"), AddressSource.MDNS, 1)
    assert book.refused == 1

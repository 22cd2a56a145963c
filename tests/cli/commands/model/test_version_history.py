"""What `flockmq model history` says of versions that were published without knowing each other."""

from flockmq.cli.commands.model.history import _conflict
from flockmq_agent.core.signed_documents.history import PastVersion


def version(name, counter, replaces):
    return PastVersion(name, counter, "anna", 1, name * 64, replaces)


def test_operator_who_did_not_know_the_version_before_is_named():
    first = version("1", 2, "")
    assert _conflict(None, first) == ""
    assert _conflict(first, version("2", 3, "1" * 64)) == ""
    assert _conflict(first, version("3", 3, "")) == "", "an earlier release does not say"
    assert (
        _conflict(first, version("4", 3, "9" * 64))
        == "anna did not know of version 1 when publishing"
    )
    assert _conflict(first, version("5", 2, "")) == "anna did not know of version 1 when publishing"


def test_device_that_was_off_blames_nobody():
    first = version("1", 2, "0" * 64)
    assert _conflict(first, version("2", 4, "9" * 64)) == ""
    assert (
        _conflict(first, version("3", 4, "0" * 64))
        == "anna did not know of version 1 when publishing"
    )

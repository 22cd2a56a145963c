"""Opens a store for a moment, as a device does that starts, commits and stops."""

from contextlib import closing

from flockmq_broker.storage.store.state_store import Store


def commit(directory, *turns, **options):
    """Boot, and commit the changes of each turn. Returns what the boot restored."""
    with closing(Store(directory, **options)) as store:
        restored = store.boot()
        for changes in turns:
            store.commit(changes)
    return restored


def boot(directory, **options):
    """Return what a boot restores."""
    return commit(directory, **options)


def written(journal):
    """Return the bytes of a journal without the zeros that are written ahead."""
    return journal.read_bytes().rstrip(b"\0")


def journals(directory):
    """Return the paths of the journals, oldest first."""
    return sorted(directory.glob("mesh.journal.*"))

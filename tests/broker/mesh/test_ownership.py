"""Each part of `MeshState` and of `Peer` is written only by its owner, as their modules' docstrings say."""

import ast
import re

import pytest

from tests.support.paths import ROOT

MESH = ROOT / "broker/flockmq_broker/mesh"
OUTPUT = {"events", "changes", "counters", "timers_changed", "next_timer_ns"}
WRITERS = {
    "state.peers": "state_machine.py",
    "state.flights.due()": "unicast.py",
    "state.flights.unrouted()": "unicast.py",
    "state.streams.add_best_effort()": "intake.py",
    "state.streams.add_reliable()": "intake.py",
    "state.streams.reliable[].branches": "own_branches.py",
    "state.streams.reliable[].large": "large_messages.py",
    "state.streams.reliable[].waiting": "intake.py",
    "peer.announcements.tree_changes": "tree.py",
    "peer.credit.received_bytes": "record_dispatcher.py",
    "peer.exchange.is_direct": "neighbours.py",
    "peer.exchange": "reconcile.py",
    "peer.frame_builder.adapt_bundle": "name_search.py",
    "peer.frame_builder.barrier": "state_machine.py",
    "peer.frame_builder.peer_clock": "control_handler.py",
    "peer.frame_builder.previews": "previews.py",
    "peer.progress": "peer.py",
    "peer.role": "attachments.py",
}
"""The parts that a component writes directly; the first match counts. All others change only through their methods."""
MUTATORS = {
    "add",
    "append",
    "clear",
    "discard",
    "extend",
    "pop",
    "popitem",
    "popleft",
    "remove",
    "setdefault",
    "update",
}
METHODS = re.compile(
    r"(state|peer)\.(?!peers)\w+\.\w+|.*\.(compacted|copies|read_back_wait|withheld)\.add"
)
"""Calls that look like those of a collection, but go to the methods of a table or a part."""
PEER = re.compile(r".*peers(\[\]|\.(get|pop|values)\(\))")


def path_of(node, names):
    """Return an expression without its keys and arguments, and with the values of local variables."""
    match node:
        case ast.Name(name):
            return names.get(name, name)
        case ast.Attribute(value, name):
            path = f"{path_of(value, names)}.{name}".replace("self._state", "state")
        case ast.Subscript(value):
            path = f"{path_of(value, names)}[]"
        case ast.Call(function):
            path = f"{path_of(function, names)}()"
        case _:
            return ""
    return "peer" if PEER.fullmatch(path) else path


def written_in(function):
    """Yield what a function writes. A part that it gets as an argument is not recognised, unless that is a `Peer`."""
    names = {}
    nodes = [node for node in ast.walk(function) if hasattr(node, "lineno")]
    for node in sorted(nodes, key=lambda node: node.lineno):
        pairs = []
        match node:
            case ast.arg(name, ast.Name("Peer")):
                names[name] = "peer"
            case ast.Assign([ast.Tuple(targets)], ast.Tuple(values)):
                pairs = zip(targets, values, strict=True)
            case ast.Assign([to, *_], value) | ast.NamedExpr(to, value) | ast.For(to, value):
                pairs = [(to, value)]
            case ast.Attribute(ctx=ast.Store() | ast.Del()):
                yield path_of(node, names)
            case ast.Subscript(value, ctx=ast.Store() | ast.Del()):
                yield path_of(value, names)
            case ast.Attribute(_, name) if name in MUTATORS:
                if not METHODS.fullmatch(path := path_of(node, names)):
                    yield path
        names |= {
            to.id: path_of(value, names)
            for to, value in pairs
            if isinstance(to, ast.Name) and to.id not in {"peer", "state"}
        }


def written_parts(source):
    functions = [node for node in ast.walk(ast.parse(source)) if isinstance(node, ast.FunctionDef)]
    paths = [path.split(".") for function in functions for path in written_in(function)]
    return {
        ".".join(path)
        for path in paths
        if path[0] in {"state", "peer"} and path[1:] and path[1] not in OUTPUT
    }


@pytest.mark.parametrize(
    ("line", "part"),
    [
        ("state.log = None", "state.log"),
        ("self._state.log.evicted += 1", "state.log.evicted"),
        ("del state.log.marks[stream]", "state.log.marks"),
        ("state.log.changed.add(1)", "state.log.changed.add"),
        ("table, last = state.log, 0\n table.evicted = 0", "state.log.evicted"),
        ("peer.closing = True", "peer.closing"),
        ("for other in state.peers.values(): other.closing = True", "peer.closing"),
    ],
)
def test_direct_write_is_seen(line, part):
    assert written_parts(f"def write():\n {line}") == {part}


@pytest.mark.slow
def test_only_owners_write():
    assert not {
        (path.name, part)
        for path in MESH.rglob("*.py")
        for part in written_parts(path.read_text())
        if path.name != next((name for of, name in WRITERS.items() if part.startswith(of)), "")
    }

"""Linked meshes whose frames arrive without delay."""

from random import Random

from flockmq_broker.mesh.admission.name_search import BOOT_MIN
from flockmq_broker.mesh.events import DuplicateName, NameSearchResult
from flockmq_broker.mesh.limits import MS
from flockmq_broker.mesh.state_machine import Mesh


class Graph:
    """Linked meshes whose frames arrive without delay.

    Args:
        names: The device name at each place. Two places may have the same name.
        edges: Pairs of linked places.
        boots: The boot numbers of some places.
    """

    def __init__(self, names, edges, boots=None):
        self.now_ns = 0
        self.names = names
        self.meshes = {
            place: Mesh(
                name,
                Random(0),
                now_ns=0,
                wall_ms=1_700_000_000_000,
                boot=(boots or {}).get(place, BOOT_MIN + 100 + number),
            )
            for number, (place, name) in enumerate(names.items())
        }
        self.ends = {place: {} for place in names}
        self.events = {place: [] for place in names}
        for one, other in edges:
            self.link(one, other)
        self.run()

    def link(self, one, other):
        self.ends[one][self.names[other]] = other
        self.ends[other][self.names[one]] = one
        self.meshes[one].link_up(self.names[other], self.now_ns)
        self.meshes[other].link_up(self.names[one], self.now_ns)

    def run(self, ms=0):
        """Let time pass, and continue until no mesh has anything to send."""
        until_ns = self.now_ns + ms * MS
        while self._turn() or self.now_ns < until_ns:
            self.now_ns += MS
            for mesh in self.meshes.values():
                if mesh.next_timer() <= self.now_ns:
                    mesh.handle_timer(self.now_ns)

    def _turn(self):
        sent = False
        for place, mesh in self.meshes.items():
            mesh.finish_bundles(self.now_ns)
            for name, other in self.ends[place].items():
                for frame in mesh.frames_to_send(name, 1 << 20, self.now_ns):
                    sent = True
                    self.meshes[other].receive(self.names[place], frame, self.now_ns)
            while mesh.events:
                event = mesh.events.popleft()
                if isinstance(event, NameSearchResult | DuplicateName):
                    self.events[place].append(event)
        return sent

    def search_name(self, place, name, boot):
        """Search for a name, and return the results of all searches of this place."""
        self.meshes[place].neighbours.search_name(name, boot, self.now_ns)
        self.run()
        return [
            event.name_taken for event in self.events[place] if isinstance(event, NameSearchResult)
        ]

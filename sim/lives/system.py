"""What agents and identities need of the operating system and of OpenSSL, made repeatable.

Keys come from the seed, and signatures are deterministic (RFC 6979). A TLS connection shows each end the other's real
certificate, which the device then checks, but it encrypts nothing. No real socket can be opened, so UDP is blocked.
"""

from __future__ import annotations

import errno
import os
import random
import socket
import ssl
import tempfile
import time
from contextlib import ExitStack, contextmanager
from functools import lru_cache, partialmethod
from pathlib import Path
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, Final
from unittest.mock import patch

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from sim.devices.machines import current, hashed_by_serial

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterator

    from flockmq_broker.security.trust import Trust
    from sim.devices.releases import Release
    from sim.devices.tcp import Endpoint, Network

__all__ = ["TLS_PORT", "simulated_system"]

TLS_PORT: Final = 8883
_TIME_ERROR: Final = 5
"""What adjtimex(2) returns for a clock that is not synchronised."""
_TLS_1_3: Final = SimpleNamespace(selected_alpn_protocol=lambda: None, version=lambda: "TLSv1.3")

_Replacement = tuple[object, str, object]


@contextmanager
def simulated_system(network: Network, releases: Collection[Release], seed: int) -> Iterator[None]:
    """Run the devices of these releases on a simulated network, with nothing that differs between two runs."""
    replacements = [*_kernel(releases), *_cryptography(releases), *_connections(network, releases)]
    classes = [kind for code in releases for kind in (code.stream.ByteStream, code.session.Session)]
    with ExitStack() as stack:
        stack.callback(random.setstate, random.getstate())
        random.seed(seed)
        stack.enter_context(hashed_by_serial(classes))
        for owner, name, replacement in replacements:
            stack.enter_context(patch.object(owner, name, replacement))
        yield


def _kernel(releases: Collection[Release]) -> Iterator[_Replacement]:
    read_text, seed = Path.read_text, random.Random.seed

    def read_unless_measured(path: Path, *arguments: Any, **options: Any) -> str:
        if path.name == "boot_id":
            return f"{current().machine.name} {current().machine.steady_offset_ns}"
        if path.name == "since_epoch":  # as on a Pi 5, which starts in 1970 without a battery
            machine = current().machine
            is_set = machine.has_clock_battery or not machine.wall_offset_ns
            return str(int(time.time() if is_set else time.monotonic()))
        if str(path).startswith(("/proc/", "/sys/")):
            raise FileNotFoundError(path)
        return read_text(path, *arguments, **options)

    def seed_from_clock(generator: random.Random, given: Any = None) -> None:
        # Drawing a seed would make a run depend on whether a library has made its generator in an earlier run.
        seed(generator, time.monotonic_ns() if given is None else given)

    def refuse(*_: object) -> None:
        raise OSError(errno.EPERM, "the simulator has no real sockets")

    yield Path, "read_text", read_unless_measured
    yield random.Random, "seed", seed_from_clock
    yield time, "process_time", float
    yield socket.socket, "__init__", refuse
    libc = SimpleNamespace(adjtimex=_clock_state)
    for code in releases:
        yield code.wall_clock, "libc", lambda: libc


def _clock_state(_timex: object) -> int:
    """Answer like `adjtimex`: a clock is synchronised if it is right."""
    try:
        return _TIME_ERROR if current().machine.wall_offset_ns else 0
    except LookupError:  # the office runs on no board, and has the true time
        return 0


def _cryptography(releases: Collection[Release]) -> Iterator[_Replacement]:
    def generate(curve: ec.EllipticCurve) -> ec.EllipticCurvePrivateKey:
        return ec.derive_private_key(1 + int.from_bytes(os.urandom(31)), curve)

    yield ec, "generate_private_key", generate
    yield (
        Ed25519PrivateKey,
        "generate",
        lambda: Ed25519PrivateKey.from_private_bytes(os.urandom(32)),
    )
    for builder in (x509.CertificateBuilder, x509.CertificateRevocationListBuilder):
        yield builder, "sign", partialmethod(builder.sign, ecdsa_deterministic=True)
    for code in releases:
        yield (
            code.broker("security.identity.certificates").SIGNATURE,
            "_deterministic_signing",
            True,
        )


def _connections(network: Network, releases: Collection[Release]) -> Iterator[_Replacement]:
    trusts: dict[str, Trust] = {}
    certificates: dict[ssl.SSLContext, object] = {}

    def listen(listener: Any, _: str, port: int) -> None:
        trusts[current().machine.name] = listener._trust
        listener.sockets = [network.accept(listener._make_protocol, port)]

    def shown_by(end: Endpoint) -> dict[str, object]:
        context = trusts[end.process.machine.name].server
        return {"ssl_object": _TLS_1_3, "peercert": certificates[context]}

    def load(context: ssl.SSLContext, pem: bytes) -> None:
        certificates[context] = _fields_of(pem)

    async def connect(
        _: int, address: tuple[str, int], protocol: Callable[[], Any], *__: object
    ) -> Endpoint:
        near = await network.connect(address[0], protocol, address[1])
        if address[1] == TLS_PORT:
            near.tls_info, near.far.tls_info = shown_by(near.far), shown_by(near)
        return near

    async def shake_hands(near: Endpoint, _: object, protocol: object) -> None:
        near.attach(protocol)

    yield network.loop, "create_server", network.listen
    for code in releases:
        listeners = code.broker("server.admission.tls_listener").TlsListener
        yield listeners, "listen", listen
        yield listeners, "close", lambda listener: listener.sockets[0].close()
        yield code.host_lookup, "_open", connect
        yield code.broker("server.links.dialler"), "client_handshake", shake_hands
        yield code.broker("security.trust"), "load_certificate", load
        yield (
            code.broker("security.trust"),
            "handshake_in_memory",
            lambda client, _: certificates[client],
        )


@lru_cache
def _fields_of(pem: bytes) -> object:
    """Return a certificate as `getpeercert` does. Real handshakes took an eighth of a life's CPU time."""
    with tempfile.NamedTemporaryFile(buffering=0) as file:
        file.write(pem)
        return ssl._ssl._test_decode_cert(file.name)  # type: ignore[attr-defined]  # ssl has no public decoder

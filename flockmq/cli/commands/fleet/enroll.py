"""`flockmq fleet enroll`: joins a fleet with a code from `flockmq fleet invite`.

The device's key is made here and never leaves the device. The code identifies the authority's certificate, and no other
authority is accepted. The identity is stored, and a device.toml is written (`new_config.py`).
`flockmq_broker/security/authority/enrolment.py` defines the protocol.

The clock may be wrong. On failure, `EnrolmentFailed` is raised and no file is left behind. A broken connection is
retried with the same key, since the authority may already have signed it.
"""

from __future__ import annotations

import asyncio
import contextlib
import ssl
from typing import TYPE_CHECKING, Final

import msgspec

from flockmq.cli.commands.fleet.new_config import write_config
from flockmq.cli.output.progress import waiting
from flockmq.cli.output.text import print_line
from flockmq.cli.service import service_files
from flockmq.cli.service.systemd import how_to_start
from flockmq_agent.contract.text.typed_values import exists
from flockmq_agent.core.config.addresses import AddressError, parse_address
from flockmq_agent.core.config.paths import path_exists, temporary_folder
from flockmq_broker.api.errors import EnrolmentFailed, IdentityUnusable
from flockmq_broker.api.runtime import error_text, time_limit
from flockmq_broker.api.security import (
    ENROLMENT_PORT,
    EXCHANGE_S,
    KEY_FILE,
    LINE_BYTES_MAX,
    EnrolmentAnswer,
    EnrolmentRequest,
    Trust,
    WallClockReading,
    certificates,
    fingerprint,
    proof,
    read_code,
    write_identity,
)

if TYPE_CHECKING:
    from collections.abc import AsyncIterator
    from pathlib import Path

    from flockmq_broker.api.security import EnrolmentCode

ATTEMPTS: Final = 3
RETRY_S: Final = 1.0
"""Delay between attempts. This value and ATTEMPTS are estimates; the user can run the command again."""


def default_folder(identity: Path) -> Path:
    """Return the folder for both new files. It is the service's only while the service has no identity."""
    if exists(service_files.FOLDER / identity / KEY_FILE):
        return identity.parent
    return service_files.default_path(identity).parent


def enroll(text: str, at: str, identity: Path, config: Path) -> None:
    """Join a fleet.

    Args:
        text: The code.
        at: `host` or `host:port` of the authority.
        identity: Identity folder to create.
        config: device.toml to create if it does not exist.

    Raises:
        EnrolmentFailed: This device was not enrolled.
        SecretUnusable: The identity cannot be written.
    """
    code = read_code(text)
    try:
        host, port = parse_address(at, ENROLMENT_PORT)
    except AddressError as error:
        raise EnrolmentFailed(
            f"--at is not HOST or HOST:PORT: {error}; for example, write 192.0.2.7:{ENROLMENT_PORT}"
        ) from None
    service_files.become_service_user(identity, config)
    if path_exists(identity / KEY_FILE):
        raise EnrolmentFailed(
            f"{identity} already contains an identity; remove it, or choose another folder with --identity"
        )
    asyncio.run(_join(code, host, port, identity, config))


async def _join(code: EnrolmentCode, host: str, port: int, identity: Path, config: Path) -> None:
    key = certificates.make_key()
    request = certificates.make_request(key).decode()
    question = msgspec.json.encode(EnrolmentRequest(request, proof(code, request))) + b"\n"
    stored = False
    for attempt in range(1, ATTEMPTS + 1):
        try:
            async with time_limit(EXCHANGE_S), _connect(code, host, port) as (reader, writer):
                writer.write(question)
                line = await reader.readuntil(b"\n")
                _store(_read_answer(line), certificates.key_bytes(key), identity, config)
                stored = True
                writer.write(b"stored\n")
                await reader.read()  # wait until the authority has read the confirmation and closes
                return
        except (OSError, EOFError, TimeoutError, ValueError, asyncio.LimitOverrunError) as error:
            if stored:
                return
            if attempt == ATTEMPTS:
                reason = error_text(error, "no answer in time")
                raise EnrolmentFailed(
                    f"no authority at {host}:{port}: {reason}; is `flockmq fleet invite` still running there?"
                ) from None
            await asyncio.sleep(RETRY_S)


def _read_answer(line: bytes) -> EnrolmentAnswer:
    answer = msgspec.json.decode(line, type=EnrolmentAnswer)
    if answer.refused:
        raise EnrolmentFailed(f"the authority refuses: {answer.refused}")
    return answer


@contextlib.asynccontextmanager
async def _connect(
    code: EnrolmentCode, host: str, port: int
) -> AsyncIterator[tuple[asyncio.StreamReader, asyncio.StreamWriter]]:
    """Connect to the authority that the code identifies.

    Raises:
        EnrolmentFailed: The server has another certificate.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE  # the certificate is compared with the code below
    with waiting(f"connecting to {host}:{port}"):
        reader, writer = await asyncio.open_connection(
            host, port, ssl=context, server_hostname="", limit=LINE_BYTES_MAX
        )
    try:
        server_certificate = writer.get_extra_info("ssl_object").getpeercert(binary_form=True)
        if fingerprint(server_certificate) != code.fingerprint:
            raise EnrolmentFailed(
                f"the server at {host}:{port} did not create this code, and nothing was sent to it; check --at"
            )
        yield reader, writer
    finally:
        writer.transport.abort()
        with contextlib.suppress(OSError):
            await writer.wait_closed()


def _store(answer: EnrolmentAnswer, key: bytes, identity: Path, config: Path) -> None:
    if store_answer(answer, key, identity, config):
        print_line(f"start it with {how_to_start(config)}")


def store_answer(
    answer: EnrolmentAnswer, key: bytes, identity: Path, config: Path, *, needs_device: bool = False
) -> bool:
    """Check the authority's answer, write the new member's files, and return whether it is a device.

    Raises:
        EnrolmentFailed: The answer is not a usable identity, or not that of a device although one is needed.
        SecretUnusable: The identity cannot be written.
    """
    authority, certificate = answer.authority.encode(), answer.certificate.encode()
    fleet_key = answer.fleet_key.encode()
    with temporary_folder() as folder:
        write_identity(folder, authority, certificate, key)
        try:
            own = Trust(folder, lambda: WallClockReading(0, synchronised=False)).identity
        except IdentityUnusable as error:
            raise EnrolmentFailed(f"the authority sent an unusable identity: {error}") from None
    is_device = own.role == "device"
    if needs_device and not is_device:
        raise EnrolmentFailed(
            f"this invitation is for the role {own.role}, but a board must be a device; "
            f"run `flockmq fleet revoke {own.name}`, and invite the board without --role"
        )
    write_identity(identity, authority, certificate, key, fleet_key)
    print_line(f"this is {own.role} {own.name} of fleet {own.fleet}; its identity is in {identity}")
    if is_device:
        write_config(own.name, answer.site, answer.seeds, identity, config, answer.backbone)
    return is_device

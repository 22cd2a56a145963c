"""Accepts an invitation before flockmq is installed: `accept_invitation.py CODE ADDRESS FILE`.

An installation can take longer than an invitation lasts, so `install` runs this first. It is the exchange of
`flockmq fleet enroll` (flockmq_broker/security/authority/enrolment.py), with only the standard library and OpenSSL.
FILE gets the new key and the authority's answer, which flockmq checks and stores once it is installed.
"""

import base64
import contextlib
import hashlib
import hmac
import itertools
import json
import os
import re
import socket
import ssl
import subprocess
import sys
import time
from pathlib import Path
from urllib.parse import urlsplit

# enrolment.py and enroll.py give the reasons for these values.
PORT = 8884
ATTEMPTS = 3
EXCHANGE_S = 10
LINE_BYTES_MAX = 16 * 1024
VARIANTS_MAX = 256


def read_code(text: str) -> tuple[bytes, bytes]:
    """Return the fingerprint and the secret in a code, whose look-alike characters may be confused."""
    compact = re.sub(r"[\W_]", "", text).upper().translate(str.maketrans("018", "OIB"))
    choices = ({"I": "IL", "L": "LI"}.get(char, char) for char in compact)
    for letters in itertools.islice(itertools.product(*choices), VARIANTS_MAX):
        with contextlib.suppress(ValueError):
            data = base64.b32decode("".join(letters) + "===")
            if hashlib.sha256(b"check" + data[:26]).digest()[:2] == data[26:]:
                return data[:16], data[16:26]
    sys.exit("flockmq: the code is incomplete or has a typing error; copy all of it again")


def read_address(text: str) -> tuple[str, int]:
    """Return the host and the port in HOST or HOST:PORT."""
    is_bare_ipv6 = text.count(":") > 1 and "[" not in text
    with contextlib.suppress(ValueError):
        address = urlsplit(f"//[{text}]" if is_bare_ipv6 else f"//{text}")
        if address.hostname and not address.path:
            return address.hostname, address.port or PORT
    sys.exit(f"flockmq: --at {text} is not HOST or HOST:PORT; for example, write 192.0.2.7:{PORT}")


def make_key_and_request() -> tuple[str, str]:
    """Return a new private key and its certificate request, as PEM."""
    make_key = ["genpkey", "-algorithm", "EC", "-pkeyopt", "ec_paramgen_curve:P-256"]
    make_request = ["req", "-new", "-sha256", "-subj", "/CN=board", "-key", "/dev/stdin"]
    key = subprocess.check_output(["openssl", *make_key], text=True)
    return key, subprocess.check_output(["openssl", *make_request], input=key, text=True)


def connect(address: tuple[str, int], fingerprint: bytes) -> ssl.SSLSocket:
    """Connect to the authority whose certificate has this fingerprint."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE  # the certificate is compared with the code below
    server = context.wrap_socket(socket.create_connection(address, EXCHANGE_S))
    if hashlib.sha256(server.getpeercert(binary_form=True)).digest()[:16] != fingerprint:
        sys.exit(
            "flockmq: that server did not create this code, and nothing was sent to it; check --at"
        )
    return server


def save(path: Path, content: object) -> None:
    """Write a file that only its owner can read, completely or not at all."""
    os.umask(0o077)
    unfinished = Path(f"{path}.next")
    with unfinished.open("w") as file:
        json.dump(content, file)
        file.flush()
        os.fsync(file.fileno())
    unfinished.replace(path)
    os.fsync(os.open(path.parent, os.O_RDONLY))


def main(code: str, at: str, path: str) -> None:
    """Accept the invitation. A broken connection is retried with the same key, which may already be signed."""
    (fingerprint, secret), address = read_code(code), read_address(at.strip())
    key, request = make_key_and_request()
    proof = hmac.digest(secret, b"flockmq enrolment 1\0" + fingerprint + request.encode(), "sha256")
    question = json.dumps({"request": request, "proof": proof.hex()})
    for attempt in range(1, ATTEMPTS + 1):
        try:
            server = connect(address, fingerprint)
            server.sendall(f"{question}\n".encode())
            answer = json.loads(server.makefile("rb").readline(LINE_BYTES_MAX))
            break
        except (OSError, ValueError) as error:
            if attempt == ATTEMPTS:
                sys.exit(
                    f"flockmq: no authority at {at}: {error}; is `flockmq fleet invite` still running there?"
                )
            time.sleep(1)
    if answer["refused"]:
        sys.exit(f"flockmq: the authority refused the request: {answer['refused']}")
    try:
        save(Path(path), {"key": key, "answer": answer})
    except OSError as error:
        sys.exit(f"flockmq: {path} cannot be written: {error.strerror}")
    with contextlib.suppress(OSError):
        server.sendall(b"stored\n")
        server.recv(1)  # the authority closes once it has read the confirmation
    print(f"flockmq: accepted the invitation for {answer['name']} of site {answer['site']}")


main(*sys.argv[1:])

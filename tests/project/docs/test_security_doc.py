"""Each threat in docs/developers/threats.md has tests; the tables here name them."""

import re

import pytest

from tests.support.paths import ROOT
from tools.rights import with_table

TESTS = ROOT / "tests"
PAGE = (TESTS.parent / "docs" / "security.md").read_text()
DETAILS = (TESTS.parent / "docs" / "developers" / "threats.md").read_text()

THREATS = {
    "stranger without a certificate, or with an expired one or old TLS": "identity/test_identity identity/test_tls",
    "guessed passwords": "embedded/test_logins embedded/test_users",
    "wills, WebSocket handshakes or HTTP requests that fill the memory": (
        "embedded/test_bounds embedded/test_handshakes http/test_server"
    ),
    "client is led to another device": "identity/test_command_tls",
    "device changes a model version, repeats an old one or withholds a new one": (
        "mesh/test_false_manifests models/test_seal models/test_acceptance identity/test_insiders"
    ),
    "program or device fills a disk with model files, or sends wrong bytes": "models/test_upload_receiver",
    "device lies about a model version": "models/test_canary_selection models/test_rollout_fleet",
    "version that crashes, hangs, is slow or gives wrong results": "models/test_follow_swap",
    "stolen device or operator key": (
        "identity/test_tls identity/test_credentials models/test_acceptance signed/test_revoked_operators"
    ),
    "device or client uses another's name": "identity/test_tls node/test_dialler",
    "client takes over another's session": "identity/test_tls embedded/test_users",
    "session moves to another user, or takes along what must stay": (
        "moving/test_living_devices moving/test_bad_input"
    ),
    "wrong clock": "identity/test_1970 identity/test_tls identity/test_authority",
    "forged, old or missing revocation list or key notice": (
        "identity/test_credentials identity/test_fleet_key"
    ),
    "stolen, guessed or reused enrolment code": "identity/test_enrolment",
    "authority's folder is read": "identity/test_authority identity/test_commands",
    "client or device writes forbidden topics": (
        "rights/test_doors rights/test_backbone identity/test_tls topics/test_permissions identity/test_insiders "
        "mesh/test_origin_permissions"
    ),
    "viewer joins a shared subscription": "embedded/test_shared",  # not prevented
    "program fills the memory of other devices": (
        "world/test_writers mesh/test_heavy_streams mesh/test_retained_full bench/test_writers"
    ),
    "device lies about shared subscriptions or clients": "embedded/test_shared",  # mostly not prevented
    "page of another site, or injected scripts, use a browser against `[http]`": "http/test_server",
    "program on the device": "identity/test_tls embedded/test_users",
    "relay alters or repeats messages, or a stranger forges them": "mesh/test_tags identity/test_insiders",
    "relay forges messages or a missed retained value": (
        "mesh/test_tags mesh/test_proofs identity/test_insiders"
    ),
    "device with a clock or stamps years ahead": "mesh/test_tags mesh/test_wrong_clocks node/test_hostile",
    "messages of unknown signers": "mesh/test_tags",
    "whoever watches an encrypted link tells when something happens": "node/test_steady_links",
}

FLOODS = {
    "handshakes with no, foreign, expired or revoked certificates, from 250 addresses": (
        "embedded/test_handshakes"
    ),
    "connections that are closed at once, or left half-open": "embedded/test_bounds embedded/test_handshakes",
    "CONNECT at a byte a second": "embedded/test_bounds embedded/test_handshakes",
    "huge or endless packets": "embedded/test_bounds",
    "deep filters full of wildcards": "embedded/test_bounds",
    "retained values on ever new topics": "node/test_clients_wait mesh/test_retained_full",
    "invalid names": "embedded/conformance/test_strings embedded/test_packets",
    "false claims to have sent a [bridge's messages](delivery-log.md#bridges)": "foreign/test_bridge_progress",
    "endless answers for a [gap](delivery-log.md#gaps)": "foreign/test_bridge_gaps",  # not prevented
    "subscribers that never read": "embedded/test_slow_clients embedded/test_handshakes",
}
"""Tests in addition to bench/test_attacks, which runs the attacks on the broker."""


@pytest.mark.parametrize(("heading", "table"), [("## Threats", THREATS), ("### Floods", FLOODS)])
def test_each_threat_has_its_tests(heading, table):
    text = DETAILS.partition(f"\n{heading}\n")[2].partition("\n#")[0]
    _, *rows = re.findall(r"^\| (.+?) \|", text, re.MULTILINE)
    assert rows == list(table)
    named = {name for names in table.values() for name in names.split()}
    assert not {name for name in named if not (TESTS / f"{name}.py").is_file()}


def test_table_of_rights_is_that_of_the_code():
    assert with_table(PAGE) == PAGE, "call `python -m tools.rights`"

"""Each threat in docs/developers/threats.md has tests; the tables here name them."""

# ruff: noqa: E501 - a table

import re

import pytest

from tests.support.paths import ROOT
from tools.rights import with_table

TESTS = ROOT / "tests"
PAGE = (TESTS.parent / "docs" / "security.md").read_text()
DETAILS = (TESTS.parent / "docs" / "developers" / "threats.md").read_text()

THREATS = {
    "stranger without a certificate, or with an expired one or old TLS": "broker/security/identity/test_identity broker/security/identity/test_tls",
    "guessed passwords": "broker/server/clients/test_logins broker/server/clients/test_users",
    "wills, WebSocket handshakes or HTTP requests that fill the memory": (
        "broker/server/clients/test_bounds broker/server/clients/test_handshakes agent/http/test_server"
    ),
    "client is led to another device": "broker/security/identity/test_command_tls",
    "device changes a model version, repeats an old one or withholds a new one": (
        "broker/mesh/test_false_manifests agent/inference/models/test_seal agent/inference/models/test_acceptance broker/security/identity/test_insiders"
    ),
    "program or device fills a disk with model files, or sends wrong bytes": "agent/inference/models/test_upload_receiver",
    "device lies about a model version": "agent/inference/models/test_canary_selection agent/inference/models/test_rollout_fleet",
    "version that crashes, hangs, is slow or gives wrong results": "agent/inference/models/test_follow_swap",
    "stolen device or operator key": (
        "broker/security/identity/test_tls broker/security/identity/test_credentials agent/inference/models/test_acceptance agent/core/signed_documents/test_revoked_operators"
    ),
    "device or client uses another's name": "broker/security/identity/test_tls broker/server/links/test_dialler",
    "client takes over another's session": "broker/security/identity/test_tls broker/server/clients/test_users",
    "session moves to another user, or takes along what must stay": (
        "broker/server/migration/test_living_devices broker/server/migration/test_bad_input"
    ),
    "wrong clock": "broker/security/identity/test_1970 broker/security/identity/test_tls broker/security/identity/test_authority",
    "forged, old or missing revocation list or key notice": (
        "broker/security/identity/test_credentials broker/security/identity/test_fleet_key"
    ),
    "stolen, guessed or reused enrolment code": "broker/security/identity/test_enrolment",
    "authority's folder is read": "broker/security/identity/test_authority broker/security/identity/test_commands",
    "client or device writes forbidden topics": (
        "broker/security/acl/test_entry_points broker/security/acl/test_backbone broker/security/identity/test_tls broker/security/acl/test_permissions broker/security/identity/test_insiders "
        "broker/mesh/test_origin_permissions"
    ),
    "viewer joins a shared subscription": "broker/server/clients/test_shared",  # not prevented
    "program fills the memory of other devices": (
        "agent/world/test_writer_quotas broker/mesh/test_heavy_streams broker/mesh/test_retained_full project/bench/test_writers"
    ),
    "device lies about shared subscriptions or clients": "broker/server/clients/test_shared",  # mostly not prevented
    "page of another site, or injected scripts, use a browser against `[http]`": "agent/http/test_server",
    "program on the device": "broker/security/identity/test_tls broker/server/clients/test_users",
    "relay alters or repeats messages, or a stranger forges them": "broker/mesh/test_tags broker/security/identity/test_insiders",
    "relay forges messages or a missed retained value": (
        "broker/mesh/test_tags broker/mesh/test_proofs broker/security/identity/test_insiders"
    ),
    "device with a clock or stamps years ahead": "broker/mesh/test_tags broker/mesh/test_wrong_clocks broker/node/test_hostile",
    "messages of unknown signers": "broker/mesh/test_tags",
    "whoever watches an encrypted link tells when something happens": "broker/server/links/test_padding",
}

FLOODS = {
    "handshakes with no, foreign, expired or revoked certificates, from 250 addresses": (
        "broker/server/clients/test_handshakes"
    ),
    "connections that are closed at once, or left half-open": "broker/server/clients/test_bounds broker/server/clients/test_handshakes",
    "CONNECT at a byte a second": "broker/server/clients/test_bounds broker/server/clients/test_handshakes",
    "huge or endless packets": "broker/server/clients/test_bounds",
    "deep filters full of wildcards": "broker/server/clients/test_bounds",
    "retained values on ever new topics": "broker/node/test_clients_wait broker/mesh/test_retained_full",
    "invalid names": "broker/server/clients/conformance/test_strings broker/mqtt/test_packets",
    "false claims to have sent a [bridge's messages](delivery-log.md#bridges)": "broker/bridge/test_bridge_progress",
    "endless answers for a [gap](delivery-log.md#gaps)": "broker/bridge/test_bridge_gaps",  # not prevented
    "subscribers that never read": "broker/server/clients/test_slow_clients broker/server/clients/test_handshakes",
}
"""Tests in addition to project/bench/test_attacks, which runs the attacks on the broker."""


@pytest.mark.parametrize(("heading", "table"), [("## Threats", THREATS), ("### Floods", FLOODS)])
def test_each_threat_has_its_tests(heading, table):
    text = DETAILS.partition(f"\n{heading}\n")[2].partition("\n#")[0]
    _, *rows = re.findall(r"^\| (.+?) \|", text, re.MULTILINE)
    assert rows == list(table)
    named = {name for names in table.values() for name in names.split()}
    assert not {name for name in named if not (TESTS / f"{name}.py").is_file()}


def test_table_of_rights_is_that_of_the_code():
    assert with_table(PAGE) == PAGE, "call `python -m tools.rights`"

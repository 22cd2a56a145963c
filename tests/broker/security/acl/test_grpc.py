"""The table of rights at the gRPC server, where certificates are checked after TLS."""

import asyncio
from types import SimpleNamespace

import pytest

from flockmq_broker.base.errors import NotAdmitted
from flockmq_broker.security.acl.rights import RIGHTS, ClientKind, Right
from flockmq_broker.security.authority.certificate_authority import Authority
from flockmq_broker.security.identity.member import Role
from tests.broker.security.acl.entry_points import PASSWORD, WAYS, Doors
from tests.broker.security.identity.fleet import T_MS, FleetIdentities
from tests.features.http.servers import login

pytest.importorskip("grpc", reason="no gRPC here; pip install -e '.[grpc]'")

from flockmq.features.inference_server.errors import InferenceErrorCode, InferenceRefusedError
from flockmq.features.inference_server.grpc_access import MemberAccess, ProgramAccess

MEMBERS = {
    "till-1": (Role.DEVICE, "south", ClientKind.PROGRAM),
    "till-2": (Role.DEVICE, "south", ClientKind.DEVICE),
    "till-9": (Role.DEVICE, "north", None),
    "desk": (Role.OPERATOR, "", ClientKind.OPERATOR),
    "eve": (Role.VIEWER, "", ClientKind.VIEWER),
}
"""Role, site, and the kind of client at till-1; None: it is not let in."""


@pytest.mark.parametrize("name", MEMBERS)
def test_member_has_the_rights_of_the_table_and_is_let_in_as_elsewhere(tmp_path, name):
    fleet = FleetIdentities(tmp_path)
    for member in {"till-1", name}:
        role, site, _ = MEMBERS[member]
        with Authority.at(fleet.authority, T_MS) as authority:
            authority.create_identity_folder(tmp_path / member, member, role, T_MS, site=site)
    access = MemberAccess(tmp_path / "till-1", trust := fleet.trust("till-1"))
    pem = (tmp_path / name / "own.pem").read_bytes()
    call = SimpleNamespace(auth_context=lambda: {"x509_pem_cert": [pem]})

    def refusal(*, infers):
        try:
            asyncio.run(access.check(call, infers=infers))
        except InferenceRefusedError as error:
            return error.reason
        return None

    kind = MEMBERS[name][-1]
    if kind is None:
        assert refusal(infers=False) is refusal(infers=True) is InferenceErrorCode.UNAUTHENTICATED
        with pytest.raises(NotAdmitted, match="belongs to site north"):
            trust.admit_member(trust.verify_member(pem), "")
    else:
        assert refusal(infers=False) is None
        expected = None if Right.INFER in RIGHTS[kind] else InferenceErrorCode.FORBIDDEN
        assert refusal(infers=True) is expected


@pytest.mark.slow_cases
@pytest.mark.parametrize("way", [way for way in WAYS if not way.certificate], ids=str)
@pytest.mark.event_loop("uvloop")
async def test_program_or_user_has_the_rights_of_the_table(tmp_path, quick_hashes, way):
    doors = Doors(tmp_path, secured=way.kind is not ClientKind.ALONE)
    headers = login(way.user, PASSWORD) if way.user else {}
    metadata = [(name.lower(), value) for name, value in headers.items()]
    call = SimpleNamespace(invocation_metadata=lambda: metadata)

    async def story():
        async with doors.open():
            access = ProgramAccess(doors.node)
            await access.check(call, infers=False)
            try:
                await access.check(call, infers=True)
            except InferenceRefusedError as error:
                return error.reason
        return None

    assert await story() is (
        None if Right.INFER in RIGHTS[way.kind] else InferenceErrorCode.FORBIDDEN
    )

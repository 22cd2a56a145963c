"""Identities, the certificate authority, users, rights, signatures, and the admission of clients."""

from typing import TYPE_CHECKING

from flockmq_broker.api import lazy_exports

if TYPE_CHECKING:
    from flockmq_broker.security.acl.permissions import (
        classes_for,
        client_may_publish,
        needs_signature,
    )
    from flockmq_broker.security.acl.rights import RIGHTS, ClientKind, Right, may
    from flockmq_broker.security.acl.topic_rules import Acl
    from flockmq_broker.security.authority.certificate_authority import Authority, IssuedCertificate
    from flockmq_broker.security.authority.enrolment import (
        ENROLMENT_PORT,
        EXCHANGE_S,
        LINE_BYTES_MAX,
        EnrolmentAnswer,
        EnrolmentCode,
        EnrolmentRequest,
        Invitation,
        fingerprint,
        make_code,
        proof,
        read_code,
    )
    from flockmq_broker.security.authority.expiry import ValidityPeriod, validity_of
    from flockmq_broker.security.authority.registry import check_name
    from flockmq_broker.security.identity import certificates
    from flockmq_broker.security.identity.certificates import (
        common_name,
        read_revocation_list,
        verify_member,
    )
    from flockmq_broker.security.identity.folder import (
        AUTHORITY_FILE,
        CERTIFICATE_FILE,
        FLEET_KEY_FILE,
        KEY_FILE,
        hide_from_git,
        write_identity,
    )
    from flockmq_broker.security.identity.limits import DAY_MS, LIFE_DAYS, expires_soon, is_due
    from flockmq_broker.security.identity.member import (
        RESERVED_SITE_NAMES,
        Certificate,
        CertificateStatus,
        InvalidCertificateError,
        Role,
        WallClockReading,
    )
    from flockmq_broker.security.identity.pem import read_authority, read_pem
    from flockmq_broker.security.identity.revocations import split_lists
    from flockmq_broker.security.identity.revoked import RevokedSerials
    from flockmq_broker.security.identity.tls import (
        NOT_ADMITTED_HINT,
        OF_OTHER_FLEET,
        UNFINISHED_HANDSHAKES,
        WITHOUT_CERTIFICATE,
        explain,
    )
    from flockmq_broker.security.signing.bundle_tags import BundleAuthenticator
    from flockmq_broker.security.signing.model_envelope import (
        ENVELOPE_BYTES_MAX,
        KeyStatement,
        ManifestSignatureError,
        is_superseded,
        manifest_in,
        one_line,
        read_envelope,
        write_envelope,
    )
    from flockmq_broker.security.signing.model_key import ModelKey, read_operator
    from flockmq_broker.security.signing.model_signature import ManifestSignature
    from flockmq_broker.security.signing.model_trust import ModelTrust
    from flockmq_broker.security.signing.strength import TagStrength
    from flockmq_broker.security.trust import TlsAt, Trust
    from flockmq_broker.security.users.passwords import hash_password
    from flockmq_broker.security.users.users_file import (
        FILE_BYTES_MAX,
        Anonymous,
        User,
        Users,
        UsersAt,
        change_users,
        check_user_name,
        parse_users,
        read_users,
    )
    from flockmq_broker.server.admission.admitted_client import AdmittedClient
    from flockmq_broker.server.admission.password_logins import ClientRefusedError
    from flockmq_broker.server.admission.plugins import check_plugins
    from flockmq_broker.server.admission.tls_listener import TlsListener
    from flockmq_broker.services.credentials import (
        CredentialUpdater,
        pem_in,
        pem_payload,
        system_moment,
    )
    from flockmq_broker.services.device_identity import check_device_identity, load_device_identity
else:
    __getattr__ = lazy_exports(__file__)

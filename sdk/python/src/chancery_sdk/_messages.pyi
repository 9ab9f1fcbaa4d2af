# Written by sdk/python/generate.py from api/proto. Do not edit.
# mypy: disable-error-code="type-arg"
from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class Kind(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    KIND_UNSPECIFIED: _ClassVar[Kind]
    KIND_X509: _ClassVar[Kind]
    KIND_JWT: _ClassVar[Kind]
    KIND_WIT: _ClassVar[Kind]
    KIND_WAG: _ClassVar[Kind]
    KIND_ACCESS: _ClassVar[Kind]
KIND_UNSPECIFIED: Kind
KIND_X509: Kind
KIND_JWT: Kind
KIND_WIT: Kind
KIND_WAG: Kind
KIND_ACCESS: Kind

class MintRequest(_message.Message):
    __slots__ = ("swarm", "task", "public_keys", "kinds", "parent", "ttl", "lifetime", "audiences", "resources", "scopes", "depth", "token_audience", "token_resource", "subject_token")
    SWARM_FIELD_NUMBER: _ClassVar[int]
    TASK_FIELD_NUMBER: _ClassVar[int]
    PUBLIC_KEYS_FIELD_NUMBER: _ClassVar[int]
    KINDS_FIELD_NUMBER: _ClassVar[int]
    PARENT_FIELD_NUMBER: _ClassVar[int]
    TTL_FIELD_NUMBER: _ClassVar[int]
    LIFETIME_FIELD_NUMBER: _ClassVar[int]
    AUDIENCES_FIELD_NUMBER: _ClassVar[int]
    RESOURCES_FIELD_NUMBER: _ClassVar[int]
    SCOPES_FIELD_NUMBER: _ClassVar[int]
    DEPTH_FIELD_NUMBER: _ClassVar[int]
    TOKEN_AUDIENCE_FIELD_NUMBER: _ClassVar[int]
    TOKEN_RESOURCE_FIELD_NUMBER: _ClassVar[int]
    SUBJECT_TOKEN_FIELD_NUMBER: _ClassVar[int]
    swarm: str
    task: str
    public_keys: _containers.RepeatedScalarFieldContainer[bytes]
    kinds: _containers.RepeatedScalarFieldContainer[Kind]
    parent: Proof
    ttl: int
    lifetime: int
    audiences: Names
    resources: Names
    scopes: Names
    depth: int
    token_audience: str
    token_resource: str
    subject_token: str
    def __init__(self, swarm: _Optional[str] = ..., task: _Optional[str] = ..., public_keys: _Optional[_Iterable[bytes]] = ..., kinds: _Optional[_Iterable[_Union[Kind, str]]] = ..., parent: _Optional[_Union[Proof, _Mapping]] = ..., ttl: _Optional[int] = ..., lifetime: _Optional[int] = ..., audiences: _Optional[_Union[Names, _Mapping]] = ..., resources: _Optional[_Union[Names, _Mapping]] = ..., scopes: _Optional[_Union[Names, _Mapping]] = ..., depth: _Optional[int] = ..., token_audience: _Optional[str] = ..., token_resource: _Optional[str] = ..., subject_token: _Optional[str] = ...) -> None: ...

class MintResponse(_message.Message):
    __slots__ = ("identities", "scopes", "resources", "user")
    IDENTITIES_FIELD_NUMBER: _ClassVar[int]
    SCOPES_FIELD_NUMBER: _ClassVar[int]
    RESOURCES_FIELD_NUMBER: _ClassVar[int]
    USER_FIELD_NUMBER: _ClassVar[int]
    identities: _containers.RepeatedCompositeFieldContainer[Identity]
    scopes: _containers.RepeatedScalarFieldContainer[str]
    resources: _containers.RepeatedScalarFieldContainer[str]
    user: str
    def __init__(self, identities: _Optional[_Iterable[_Union[Identity, _Mapping]]] = ..., scopes: _Optional[_Iterable[str]] = ..., resources: _Optional[_Iterable[str]] = ..., user: _Optional[str] = ...) -> None: ...

class RenewRequest(_message.Message):
    __slots__ = ("proof", "kinds", "public_key", "ttl", "token_audience", "token_resource")
    PROOF_FIELD_NUMBER: _ClassVar[int]
    KINDS_FIELD_NUMBER: _ClassVar[int]
    PUBLIC_KEY_FIELD_NUMBER: _ClassVar[int]
    TTL_FIELD_NUMBER: _ClassVar[int]
    TOKEN_AUDIENCE_FIELD_NUMBER: _ClassVar[int]
    TOKEN_RESOURCE_FIELD_NUMBER: _ClassVar[int]
    proof: Proof
    kinds: _containers.RepeatedScalarFieldContainer[Kind]
    public_key: bytes
    ttl: int
    token_audience: str
    token_resource: str
    def __init__(self, proof: _Optional[_Union[Proof, _Mapping]] = ..., kinds: _Optional[_Iterable[_Union[Kind, str]]] = ..., public_key: _Optional[bytes] = ..., ttl: _Optional[int] = ..., token_audience: _Optional[str] = ..., token_resource: _Optional[str] = ...) -> None: ...

class RevokeRequest(_message.Message):
    __slots__ = ("swarm", "task", "agent", "all", "reason", "user")
    SWARM_FIELD_NUMBER: _ClassVar[int]
    TASK_FIELD_NUMBER: _ClassVar[int]
    AGENT_FIELD_NUMBER: _ClassVar[int]
    ALL_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    USER_FIELD_NUMBER: _ClassVar[int]
    swarm: str
    task: str
    agent: str
    all: bool
    reason: str
    user: str
    def __init__(self, swarm: _Optional[str] = ..., task: _Optional[str] = ..., agent: _Optional[str] = ..., all: _Optional[bool] = ..., reason: _Optional[str] = ..., user: _Optional[str] = ...) -> None: ...

class RevokeResponse(_message.Message):
    __slots__ = ("revocation", "unreachable_nodes")
    REVOCATION_FIELD_NUMBER: _ClassVar[int]
    UNREACHABLE_NODES_FIELD_NUMBER: _ClassVar[int]
    revocation: Revocation
    unreachable_nodes: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, revocation: _Optional[_Union[Revocation, _Mapping]] = ..., unreachable_nodes: _Optional[_Iterable[int]] = ...) -> None: ...

class ExtendRequest(_message.Message):
    __slots__ = ("renewal", "subject_token")
    RENEWAL_FIELD_NUMBER: _ClassVar[int]
    SUBJECT_TOKEN_FIELD_NUMBER: _ClassVar[int]
    renewal: RenewRequest
    subject_token: str
    def __init__(self, renewal: _Optional[_Union[RenewRequest, _Mapping]] = ..., subject_token: _Optional[str] = ...) -> None: ...

class GetSwarmRequest(_message.Message):
    __slots__ = ("name",)
    NAME_FIELD_NUMBER: _ClassVar[int]
    name: str
    def __init__(self, name: _Optional[str] = ...) -> None: ...

class Template(_message.Message):
    __slots__ = ("name", "prefix", "minters", "kinds", "ttl", "lifetime", "max_live", "rate", "depth", "audiences", "resources", "scopes", "require_bound_proofs", "users")
    NAME_FIELD_NUMBER: _ClassVar[int]
    PREFIX_FIELD_NUMBER: _ClassVar[int]
    MINTERS_FIELD_NUMBER: _ClassVar[int]
    KINDS_FIELD_NUMBER: _ClassVar[int]
    TTL_FIELD_NUMBER: _ClassVar[int]
    LIFETIME_FIELD_NUMBER: _ClassVar[int]
    MAX_LIVE_FIELD_NUMBER: _ClassVar[int]
    RATE_FIELD_NUMBER: _ClassVar[int]
    DEPTH_FIELD_NUMBER: _ClassVar[int]
    AUDIENCES_FIELD_NUMBER: _ClassVar[int]
    RESOURCES_FIELD_NUMBER: _ClassVar[int]
    SCOPES_FIELD_NUMBER: _ClassVar[int]
    REQUIRE_BOUND_PROOFS_FIELD_NUMBER: _ClassVar[int]
    USERS_FIELD_NUMBER: _ClassVar[int]
    name: str
    prefix: str
    minters: _containers.RepeatedScalarFieldContainer[str]
    kinds: _containers.RepeatedScalarFieldContainer[Kind]
    ttl: int
    lifetime: int
    max_live: int
    rate: int
    depth: int
    audiences: _containers.RepeatedScalarFieldContainer[str]
    resources: _containers.RepeatedScalarFieldContainer[str]
    scopes: _containers.RepeatedScalarFieldContainer[str]
    require_bound_proofs: bool
    users: Users
    def __init__(self, name: _Optional[str] = ..., prefix: _Optional[str] = ..., minters: _Optional[_Iterable[str]] = ..., kinds: _Optional[_Iterable[_Union[Kind, str]]] = ..., ttl: _Optional[int] = ..., lifetime: _Optional[int] = ..., max_live: _Optional[int] = ..., rate: _Optional[int] = ..., depth: _Optional[int] = ..., audiences: _Optional[_Iterable[str]] = ..., resources: _Optional[_Iterable[str]] = ..., scopes: _Optional[_Iterable[str]] = ..., require_bound_proofs: _Optional[bool] = ..., users: _Optional[_Union[Users, _Mapping]] = ...) -> None: ...

class ListIdentitiesRequest(_message.Message):
    __slots__ = ("swarm", "task", "page_token", "page_size")
    SWARM_FIELD_NUMBER: _ClassVar[int]
    TASK_FIELD_NUMBER: _ClassVar[int]
    PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    PAGE_SIZE_FIELD_NUMBER: _ClassVar[int]
    swarm: str
    task: str
    page_token: str
    page_size: int
    def __init__(self, swarm: _Optional[str] = ..., task: _Optional[str] = ..., page_token: _Optional[str] = ..., page_size: _Optional[int] = ...) -> None: ...

class ListIdentitiesResponse(_message.Message):
    __slots__ = ("identities", "next_page_token", "incomplete_nodes")
    IDENTITIES_FIELD_NUMBER: _ClassVar[int]
    NEXT_PAGE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    INCOMPLETE_NODES_FIELD_NUMBER: _ClassVar[int]
    identities: _containers.RepeatedCompositeFieldContainer[LiveIdentity]
    next_page_token: str
    incomplete_nodes: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, identities: _Optional[_Iterable[_Union[LiveIdentity, _Mapping]]] = ..., next_page_token: _Optional[str] = ..., incomplete_nodes: _Optional[_Iterable[int]] = ...) -> None: ...

class JWTSVIDRequest(_message.Message):
    __slots__ = ("audience", "spiffe_id")
    AUDIENCE_FIELD_NUMBER: _ClassVar[int]
    SPIFFE_ID_FIELD_NUMBER: _ClassVar[int]
    audience: _containers.RepeatedScalarFieldContainer[str]
    spiffe_id: str
    def __init__(self, audience: _Optional[_Iterable[str]] = ..., spiffe_id: _Optional[str] = ...) -> None: ...

class JWTSVIDResponse(_message.Message):
    __slots__ = ("svids",)
    SVIDS_FIELD_NUMBER: _ClassVar[int]
    svids: _containers.RepeatedCompositeFieldContainer[JWTSVID]
    def __init__(self, svids: _Optional[_Iterable[_Union[JWTSVID, _Mapping]]] = ...) -> None: ...

class JWTBundlesRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class JWTBundlesResponse(_message.Message):
    __slots__ = ("bundles",)
    class BundlesEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: bytes
        def __init__(self, key: _Optional[str] = ..., value: _Optional[bytes] = ...) -> None: ...
    BUNDLES_FIELD_NUMBER: _ClassVar[int]
    bundles: _containers.ScalarMap[str, bytes]
    def __init__(self, bundles: _Optional[_Mapping[str, bytes]] = ...) -> None: ...

class WatchRevocationsRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class WatchRevocationsResponse(_message.Message):
    __slots__ = ("revocations", "current", "withdrawals", "stale", "issuer_prefix")
    REVOCATIONS_FIELD_NUMBER: _ClassVar[int]
    CURRENT_FIELD_NUMBER: _ClassVar[int]
    WITHDRAWALS_FIELD_NUMBER: _ClassVar[int]
    STALE_FIELD_NUMBER: _ClassVar[int]
    ISSUER_PREFIX_FIELD_NUMBER: _ClassVar[int]
    revocations: _containers.RepeatedCompositeFieldContainer[Revocation]
    current: bool
    withdrawals: _containers.RepeatedCompositeFieldContainer[Withdrawal]
    stale: bool
    issuer_prefix: str
    def __init__(self, revocations: _Optional[_Iterable[_Union[Revocation, _Mapping]]] = ..., current: _Optional[bool] = ..., withdrawals: _Optional[_Iterable[_Union[Withdrawal, _Mapping]]] = ..., stale: _Optional[bool] = ..., issuer_prefix: _Optional[str] = ...) -> None: ...

class WatchLocksRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class WatchLocksResponse(_message.Message):
    __slots__ = ("changes", "more")
    CHANGES_FIELD_NUMBER: _ClassVar[int]
    MORE_FIELD_NUMBER: _ClassVar[int]
    changes: RefusedIds
    more: bool
    def __init__(self, changes: _Optional[_Union[RefusedIds, _Mapping]] = ..., more: _Optional[bool] = ...) -> None: ...

class X509SVIDRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class X509SVIDResponse(_message.Message):
    __slots__ = ("svids", "crl", "federated_bundles")
    class FederatedBundlesEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: bytes
        def __init__(self, key: _Optional[str] = ..., value: _Optional[bytes] = ...) -> None: ...
    SVIDS_FIELD_NUMBER: _ClassVar[int]
    CRL_FIELD_NUMBER: _ClassVar[int]
    FEDERATED_BUNDLES_FIELD_NUMBER: _ClassVar[int]
    svids: _containers.RepeatedCompositeFieldContainer[X509SVID]
    crl: _containers.RepeatedScalarFieldContainer[bytes]
    federated_bundles: _containers.ScalarMap[str, bytes]
    def __init__(self, svids: _Optional[_Iterable[_Union[X509SVID, _Mapping]]] = ..., crl: _Optional[_Iterable[bytes]] = ..., federated_bundles: _Optional[_Mapping[str, bytes]] = ...) -> None: ...

class WITBundlesRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class WITBundlesResponse(_message.Message):
    __slots__ = ("bundles",)
    class BundlesEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    BUNDLES_FIELD_NUMBER: _ClassVar[int]
    bundles: _containers.ScalarMap[str, str]
    def __init__(self, bundles: _Optional[_Mapping[str, str]] = ...) -> None: ...

class Proof(_message.Message):
    __slots__ = ("wit", "wpt")
    WIT_FIELD_NUMBER: _ClassVar[int]
    WPT_FIELD_NUMBER: _ClassVar[int]
    wit: str
    wpt: str
    def __init__(self, wit: _Optional[str] = ..., wpt: _Optional[str] = ...) -> None: ...

class Names(_message.Message):
    __slots__ = ("values",)
    VALUES_FIELD_NUMBER: _ClassVar[int]
    values: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, values: _Optional[_Iterable[str]] = ...) -> None: ...

class Identity(_message.Message):
    __slots__ = ("spiffe_id", "x509_chain", "jwt", "wit", "wag", "expires_at", "ends_at", "access_token")
    SPIFFE_ID_FIELD_NUMBER: _ClassVar[int]
    X509_CHAIN_FIELD_NUMBER: _ClassVar[int]
    JWT_FIELD_NUMBER: _ClassVar[int]
    WIT_FIELD_NUMBER: _ClassVar[int]
    WAG_FIELD_NUMBER: _ClassVar[int]
    EXPIRES_AT_FIELD_NUMBER: _ClassVar[int]
    ENDS_AT_FIELD_NUMBER: _ClassVar[int]
    ACCESS_TOKEN_FIELD_NUMBER: _ClassVar[int]
    spiffe_id: str
    x509_chain: _containers.RepeatedScalarFieldContainer[bytes]
    jwt: str
    wit: str
    wag: str
    expires_at: int
    ends_at: int
    access_token: str
    def __init__(self, spiffe_id: _Optional[str] = ..., x509_chain: _Optional[_Iterable[bytes]] = ..., jwt: _Optional[str] = ..., wit: _Optional[str] = ..., wag: _Optional[str] = ..., expires_at: _Optional[int] = ..., ends_at: _Optional[int] = ..., access_token: _Optional[str] = ...) -> None: ...

class Revocation(_message.Message):
    __slots__ = ("id", "revoked_at", "until")
    ID_FIELD_NUMBER: _ClassVar[int]
    REVOKED_AT_FIELD_NUMBER: _ClassVar[int]
    UNTIL_FIELD_NUMBER: _ClassVar[int]
    id: str
    revoked_at: int
    until: int
    def __init__(self, id: _Optional[str] = ..., revoked_at: _Optional[int] = ..., until: _Optional[int] = ...) -> None: ...

class Users(_message.Message):
    __slots__ = ("issuer", "audience", "scopes", "claim")
    ISSUER_FIELD_NUMBER: _ClassVar[int]
    AUDIENCE_FIELD_NUMBER: _ClassVar[int]
    SCOPES_FIELD_NUMBER: _ClassVar[int]
    CLAIM_FIELD_NUMBER: _ClassVar[int]
    issuer: str
    audience: str
    scopes: _containers.RepeatedScalarFieldContainer[str]
    claim: str
    def __init__(self, issuer: _Optional[str] = ..., audience: _Optional[str] = ..., scopes: _Optional[_Iterable[str]] = ..., claim: _Optional[str] = ...) -> None: ...

class LiveIdentity(_message.Message):
    __slots__ = ("spiffe_id", "minter", "node_id", "minted_at", "ends_at", "revoked", "user")
    SPIFFE_ID_FIELD_NUMBER: _ClassVar[int]
    MINTER_FIELD_NUMBER: _ClassVar[int]
    NODE_ID_FIELD_NUMBER: _ClassVar[int]
    MINTED_AT_FIELD_NUMBER: _ClassVar[int]
    ENDS_AT_FIELD_NUMBER: _ClassVar[int]
    REVOKED_FIELD_NUMBER: _ClassVar[int]
    USER_FIELD_NUMBER: _ClassVar[int]
    spiffe_id: str
    minter: str
    node_id: int
    minted_at: int
    ends_at: int
    revoked: bool
    user: str
    def __init__(self, spiffe_id: _Optional[str] = ..., minter: _Optional[str] = ..., node_id: _Optional[int] = ..., minted_at: _Optional[int] = ..., ends_at: _Optional[int] = ..., revoked: _Optional[bool] = ..., user: _Optional[str] = ...) -> None: ...

class JWTSVID(_message.Message):
    __slots__ = ("spiffe_id", "svid", "hint")
    SPIFFE_ID_FIELD_NUMBER: _ClassVar[int]
    SVID_FIELD_NUMBER: _ClassVar[int]
    HINT_FIELD_NUMBER: _ClassVar[int]
    spiffe_id: str
    svid: str
    hint: str
    def __init__(self, spiffe_id: _Optional[str] = ..., svid: _Optional[str] = ..., hint: _Optional[str] = ...) -> None: ...

class Withdrawal(_message.Message):
    __slots__ = ("id", "withdrawn_at", "until")
    ID_FIELD_NUMBER: _ClassVar[int]
    WITHDRAWN_AT_FIELD_NUMBER: _ClassVar[int]
    UNTIL_FIELD_NUMBER: _ClassVar[int]
    id: str
    withdrawn_at: int
    until: int
    def __init__(self, id: _Optional[str] = ..., withdrawn_at: _Optional[int] = ..., until: _Optional[int] = ...) -> None: ...

class RefusedIds(_message.Message):
    __slots__ = ("issued_before", "removed")
    class IssuedBeforeEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: int
        def __init__(self, key: _Optional[str] = ..., value: _Optional[int] = ...) -> None: ...
    ISSUED_BEFORE_FIELD_NUMBER: _ClassVar[int]
    REMOVED_FIELD_NUMBER: _ClassVar[int]
    issued_before: _containers.ScalarMap[str, int]
    removed: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, issued_before: _Optional[_Mapping[str, int]] = ..., removed: _Optional[_Iterable[str]] = ...) -> None: ...

class X509SVID(_message.Message):
    __slots__ = ("spiffe_id", "x509_svid", "x509_svid_key", "bundle", "hint")
    SPIFFE_ID_FIELD_NUMBER: _ClassVar[int]
    X509_SVID_FIELD_NUMBER: _ClassVar[int]
    X509_SVID_KEY_FIELD_NUMBER: _ClassVar[int]
    BUNDLE_FIELD_NUMBER: _ClassVar[int]
    HINT_FIELD_NUMBER: _ClassVar[int]
    spiffe_id: str
    x509_svid: bytes
    x509_svid_key: bytes
    bundle: bytes
    hint: str
    def __init__(self, spiffe_id: _Optional[str] = ..., x509_svid: _Optional[bytes] = ..., x509_svid_key: _Optional[bytes] = ..., bundle: _Optional[bytes] = ..., hint: _Optional[str] = ...) -> None: ...

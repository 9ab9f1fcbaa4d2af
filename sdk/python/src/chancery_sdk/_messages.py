# Written by sdk/python/generate.py from api/proto. Do not edit.
from google.protobuf import descriptor_pool, message_factory

_POOL = descriptor_pool.DescriptorPool()
DESCRIPTOR = _POOL.AddSerializedFile(
    b'\n\x0emessages.proto\x12\x0cchancery_sdk"\xf1'
    b'\x02\n\x0bMintRequest\x12\r\n\x05swarm\x18\x01 \x01(\t\x12\x0c\n'
    b'\x04task\x18\x02 \x01(\t\x12\x13\n\x0bpublic_keys\x18\x03 \x03(\x0c'
    b'\x12!\n\x05kinds\x18\x04 \x03(\x0e2\x12.chancery_sdk.K'
    b'ind\x12#\n\x06parent\x18\x05 \x01(\x0b2\x13.chancery_s'
    b'dk.Proof\x12\x0b\n\x03ttl\x18\x06 \x01(\r\x12\x10\n\x08lifetim'
    b'e\x18\x07 \x01(\r\x12&\n\taudiences\x18\x08 \x01(\x0b2\x13.cha'
    b'ncery_sdk.Names\x12&\n\tresources\x18\t \x01'
    b'(\x0b2\x13.chancery_sdk.Names\x12#\n\x06scope'
    b's\x18\n \x01(\x0b2\x13.chancery_sdk.Names\x12\r\n\x05'
    b'depth\x18\x0b \x01(\r\x12\x16\n\x0etoken_audience\x18\x0c '
    b'\x01(\t\x12\x16\n\x0etoken_resource\x18\r \x01(\t\x12\x15\n\rs'
    b'ubject_token\x18\x0e \x01(\t"k\n\x0cMintRespon'
    b'se\x12*\n\nidentities\x18\x01 \x03(\x0b2\x16.chancer'
    b'y_sdk.Identity\x12\x0e\n\x06scopes\x18\x02 \x03(\t\x12\x11'
    b'\n\tresources\x18\x03 \x03(\t\x12\x0c\n\x04user\x18\x04 \x01(\t"'
    b'\xa6\x01\n\x0cRenewRequest\x12"\n\x05proof\x18\x01 \x01(\x0b2'
    b'\x13.chancery_sdk.Proof\x12!\n\x05kinds\x18\x02 '
    b'\x03(\x0e2\x12.chancery_sdk.Kind\x12\x12\n\npubli'
    b'c_key\x18\x03 \x01(\x0c\x12\x0b\n\x03ttl\x18\x04 \x01(\r\x12\x16\n\x0etoke'
    b'n_audience\x18\x05 \x01(\t\x12\x16\n\x0etoken_resour'
    b'ce\x18\x06 \x01(\t"f\n\rRevokeRequest\x12\r\n\x05swa'
    b'rm\x18\x01 \x01(\t\x12\x0c\n\x04task\x18\x02 \x01(\t\x12\r\n\x05agent\x18'
    b'\x03 \x01(\t\x12\x0b\n\x03all\x18\x04 \x01(\x08\x12\x0e\n\x06reason\x18\x05 \x01'
    b'(\t\x12\x0c\n\x04user\x18\x06 \x01(\t"Y\n\x0eRevokeRespon'
    b'se\x12,\n\nrevocation\x18\x01 \x01(\x0b2\x18.chancer'
    b'y_sdk.Revocation\x12\x19\n\x11unreachable_'
    b'nodes\x18\x02 \x03(\x04"S\n\rExtendRequest\x12+\n\x07'
    b'renewal\x18\x01 \x01(\x0b2\x1a.chancery_sdk.Ren'
    b'ewRequest\x12\x15\n\rsubject_token\x18\x02 \x01(\t'
    b'"\x1f\n\x0fGetSwarmRequest\x12\x0c\n\x04name\x18\x01 \x01('
    b'\t"\xc0\x02\n\x08Template\x12\x0c\n\x04name\x18\x01 \x01(\t\x12\x0e\n\x06'
    b'prefix\x18\x02 \x01(\t\x12\x0f\n\x07minters\x18\x03 \x03(\t\x12!\n'
    b'\x05kinds\x18\x04 \x03(\x0e2\x12.chancery_sdk.Kind'
    b'\x12\x0b\n\x03ttl\x18\x05 \x01(\r\x12\x10\n\x08lifetime\x18\x06 \x01(\r\x12'
    b'\x10\n\x08max_live\x18\x07 \x01(\r\x12\x0c\n\x04rate\x18\x08 \x01(\r\x12'
    b'\r\n\x05depth\x18\t \x01(\r\x12\x11\n\taudiences\x18\n \x03('
    b'\t\x12\x11\n\tresources\x18\x0b \x03(\t\x12\x0e\n\x06scopes\x18\x0c'
    b' \x03(\t\x12!\n\x14require_bound_proofs\x18\r \x01'
    b'(\x08H\x00\x88\x01\x01\x12"\n\x05users\x18\x0e \x01(\x0b2\x13.chancer'
    b'y_sdk.UsersB\x17\n\x15_require_bound_pr'
    b'oofs"[\n\x15ListIdentitiesRequest\x12\r\n'
    b'\x05swarm\x18\x01 \x01(\t\x12\x0c\n\x04task\x18\x02 \x01(\t\x12\x12\n\npa'
    b'ge_token\x18\x03 \x01(\t\x12\x11\n\tpage_size\x18\x04 \x01('
    b'\r"{\n\x16ListIdentitiesResponse\x12.\n\ni'
    b'dentities\x18\x01 \x03(\x0b2\x1a.chancery_sdk.L'
    b'iveIdentity\x12\x17\n\x0fnext_page_token\x18\x02'
    b' \x01(\t\x12\x18\n\x10incomplete_nodes\x18\x03 \x03(\x04"5'
    b'\n\x0eJWTSVIDRequest\x12\x10\n\x08audience\x18\x01 \x03'
    b'(\t\x12\x11\n\tspiffe_id\x18\x02 \x01(\t"7\n\x0fJWTSVID'
    b'Response\x12$\n\x05svids\x18\x01 \x03(\x0b2\x15.chance'
    b'ry_sdk.JWTSVID"\x13\n\x11JWTBundlesRequ'
    b'est"\x84\x01\n\x12JWTBundlesResponse\x12>\n\x07bu'
    b'ndles\x18\x01 \x03(\x0b2-.chancery_sdk.JWTBu'
    b'ndlesResponse.BundlesEntry\x1a.\n\x0cBu'
    b'ndlesEntry\x12\x0b\n\x03key\x18\x01 \x01(\t\x12\r\n\x05value'
    b'\x18\x02 \x01(\x0c:\x028\x01"\x19\n\x17WatchRevocationsRe'
    b'quest"\xaf\x01\n\x18WatchRevocationsRespon'
    b'se\x12-\n\x0brevocations\x18\x01 \x03(\x0b2\x18.chance'
    b'ry_sdk.Revocation\x12\x0f\n\x07current\x18\x02 \x01'
    b'(\x08\x12-\n\x0bwithdrawals\x18\x03 \x03(\x0b2\x18.chance'
    b'ry_sdk.Withdrawal\x12\r\n\x05stale\x18\x04 \x01(\x08'
    b'\x12\x15\n\rissuer_prefix\x18\x05 \x01(\t"\x13\n\x11Watch'
    b'LocksRequest"M\n\x12WatchLocksRespon'
    b'se\x12)\n\x07changes\x18\x01 \x01(\x0b2\x18.chancery_s'
    b'dk.RefusedIds\x12\x0c\n\x04more\x18\x02 \x01(\x08"\x11\n\x0fX'
    b'509SVIDRequest"\xd0\x01\n\x10X509SVIDRespo'
    b'nse\x12%\n\x05svids\x18\x01 \x03(\x0b2\x16.chancery_sd'
    b'k.X509SVID\x12\x0b\n\x03crl\x18\x02 \x03(\x0c\x12O\n\x11feder'
    b'ated_bundles\x18\x03 \x03(\x0b24.chancery_sd'
    b'k.X509SVIDResponse.FederatedBund'
    b'lesEntry\x1a7\n\x15FederatedBundlesEntr'
    b'y\x12\x0b\n\x03key\x18\x01 \x01(\t\x12\r\n\x05value\x18\x02 \x01(\x0c:\x028'
    b'\x01"\x13\n\x11WITBundlesRequest"\x84\x01\n\x12WITBu'
    b'ndlesResponse\x12>\n\x07bundles\x18\x01 \x03(\x0b2-'
    b'.chancery_sdk.WITBundlesResponse'
    b'.BundlesEntry\x1a.\n\x0cBundlesEntry\x12\x0b\n'
    b'\x03key\x18\x01 \x01(\t\x12\r\n\x05value\x18\x02 \x01(\t:\x028\x01"!\n'
    b'\x05Proof\x12\x0b\n\x03wit\x18\x01 \x01(\t\x12\x0b\n\x03wpt\x18\x02 \x01(\t'
    b'"\x17\n\x05Names\x12\x0e\n\x06values\x18\x01 \x03(\t"\x93\x01\n\x08Id'
    b'entity\x12\x11\n\tspiffe_id\x18\x01 \x01(\t\x12\x12\n\nx50'
    b'9_chain\x18\x02 \x03(\x0c\x12\x0b\n\x03jwt\x18\x03 \x01(\t\x12\x0b\n\x03wi'
    b't\x18\x04 \x01(\t\x12\x0b\n\x03wag\x18\x05 \x01(\t\x12\x12\n\nexpires_'
    b'at\x18\x06 \x01(\x03\x12\x0f\n\x07ends_at\x18\x07 \x01(\x03\x12\x14\n\x0cacc'
    b'ess_token\x18\x08 \x01(\t";\n\nRevocation\x12\n\n'
    b'\x02id\x18\x01 \x01(\t\x12\x12\n\nrevoked_at\x18\x02 \x01(\x03\x12\r\n'
    b'\x05until\x18\x03 \x01(\x03"W\n\x05Users\x12\x0e\n\x06issuer\x18'
    b'\x01 \x01(\t\x12\x10\n\x08audience\x18\x02 \x01(\t\x12\x0e\n\x06scope'
    b's\x18\x03 \x03(\t\x12\x12\n\x05claim\x18\x04 \x01(\tH\x00\x88\x01\x01B\x08\n\x06_'
    b'claim"\x85\x01\n\x0cLiveIdentity\x12\x11\n\tspiffe'
    b'_id\x18\x01 \x01(\t\x12\x0e\n\x06minter\x18\x02 \x01(\t\x12\x0f\n\x07nod'
    b'e_id\x18\x03 \x01(\x04\x12\x11\n\tminted_at\x18\x04 \x01(\x03\x12\x0f\n'
    b'\x07ends_at\x18\x05 \x01(\x03\x12\x0f\n\x07revoked\x18\x06 \x01(\x08\x12'
    b'\x0c\n\x04user\x18\x07 \x01(\t"8\n\x07JWTSVID\x12\x11\n\tspif'
    b'fe_id\x18\x01 \x01(\t\x12\x0c\n\x04svid\x18\x02 \x01(\t\x12\x0c\n\x04hin'
    b't\x18\x03 \x01(\t"=\n\nWithdrawal\x12\n\n\x02id\x18\x01 \x01('
    b'\t\x12\x14\n\x0cwithdrawn_at\x18\x02 \x01(\x03\x12\r\n\x05until'
    b'\x18\x03 \x01(\x03"\x95\x01\n\nRefusedIds\x12A\n\rissued_'
    b'before\x18\x01 \x03(\x0b2*.chancery_sdk.Refu'
    b'sedIds.IssuedBeforeEntry\x12\x0f\n\x07remo'
    b'ved\x18\x02 \x03(\t\x1a3\n\x11IssuedBeforeEntry\x12\x0b'
    b'\n\x03key\x18\x01 \x01(\t\x12\r\n\x05value\x18\x02 \x01(\x03:\x028\x01"e'
    b'\n\x08X509SVID\x12\x11\n\tspiffe_id\x18\x01 \x01(\t\x12\x11\n'
    b'\tx509_svid\x18\x02 \x01(\x0c\x12\x15\n\rx509_svid_ke'
    b'y\x18\x03 \x01(\x0c\x12\x0e\n\x06bundle\x18\x04 \x01(\x0c\x12\x0c\n\x04hint\x18'
    b'\x05 \x01(\t*f\n\x04Kind\x12\x14\n\x10KIND_UNSPECIFIE'
    b'D\x10\x00\x12\r\n\tKIND_X509\x10\x01\x12\x0c\n\x08KIND_JWT\x10\x02'
    b'\x12\x0c\n\x08KIND_WIT\x10\x03\x12\x0c\n\x08KIND_WAG\x10\x04\x12\x0f\n\x0b'
    b'KIND_ACCESS\x10\x05b\x06proto3'
)

KIND_UNSPECIFIED = 0
KIND_X509 = 1
KIND_JWT = 2
KIND_WIT = 3
KIND_WAG = 4
KIND_ACCESS = 5
MintRequest = message_factory.GetMessageClass(DESCRIPTOR.message_types_by_name["MintRequest"])
MintResponse = message_factory.GetMessageClass(DESCRIPTOR.message_types_by_name["MintResponse"])
RenewRequest = message_factory.GetMessageClass(DESCRIPTOR.message_types_by_name["RenewRequest"])
RevokeRequest = message_factory.GetMessageClass(DESCRIPTOR.message_types_by_name["RevokeRequest"])
RevokeResponse = message_factory.GetMessageClass(DESCRIPTOR.message_types_by_name["RevokeResponse"])
ExtendRequest = message_factory.GetMessageClass(DESCRIPTOR.message_types_by_name["ExtendRequest"])
GetSwarmRequest = message_factory.GetMessageClass(DESCRIPTOR.message_types_by_name["GetSwarmRequest"])
Template = message_factory.GetMessageClass(DESCRIPTOR.message_types_by_name["Template"])
ListIdentitiesRequest = message_factory.GetMessageClass(DESCRIPTOR.message_types_by_name["ListIdentitiesRequest"])
ListIdentitiesResponse = message_factory.GetMessageClass(DESCRIPTOR.message_types_by_name["ListIdentitiesResponse"])
JWTSVIDRequest = message_factory.GetMessageClass(DESCRIPTOR.message_types_by_name["JWTSVIDRequest"])
JWTSVIDResponse = message_factory.GetMessageClass(DESCRIPTOR.message_types_by_name["JWTSVIDResponse"])
JWTBundlesRequest = message_factory.GetMessageClass(DESCRIPTOR.message_types_by_name["JWTBundlesRequest"])
JWTBundlesResponse = message_factory.GetMessageClass(DESCRIPTOR.message_types_by_name["JWTBundlesResponse"])
WatchRevocationsRequest = message_factory.GetMessageClass(DESCRIPTOR.message_types_by_name["WatchRevocationsRequest"])
WatchRevocationsResponse = message_factory.GetMessageClass(DESCRIPTOR.message_types_by_name["WatchRevocationsResponse"])
WatchLocksRequest = message_factory.GetMessageClass(DESCRIPTOR.message_types_by_name["WatchLocksRequest"])
WatchLocksResponse = message_factory.GetMessageClass(DESCRIPTOR.message_types_by_name["WatchLocksResponse"])
X509SVIDRequest = message_factory.GetMessageClass(DESCRIPTOR.message_types_by_name["X509SVIDRequest"])
X509SVIDResponse = message_factory.GetMessageClass(DESCRIPTOR.message_types_by_name["X509SVIDResponse"])
WITBundlesRequest = message_factory.GetMessageClass(DESCRIPTOR.message_types_by_name["WITBundlesRequest"])
WITBundlesResponse = message_factory.GetMessageClass(DESCRIPTOR.message_types_by_name["WITBundlesResponse"])
Proof = message_factory.GetMessageClass(DESCRIPTOR.message_types_by_name["Proof"])
Names = message_factory.GetMessageClass(DESCRIPTOR.message_types_by_name["Names"])
Identity = message_factory.GetMessageClass(DESCRIPTOR.message_types_by_name["Identity"])
Revocation = message_factory.GetMessageClass(DESCRIPTOR.message_types_by_name["Revocation"])
Users = message_factory.GetMessageClass(DESCRIPTOR.message_types_by_name["Users"])
LiveIdentity = message_factory.GetMessageClass(DESCRIPTOR.message_types_by_name["LiveIdentity"])
JWTSVID = message_factory.GetMessageClass(DESCRIPTOR.message_types_by_name["JWTSVID"])
Withdrawal = message_factory.GetMessageClass(DESCRIPTOR.message_types_by_name["Withdrawal"])
RefusedIds = message_factory.GetMessageClass(DESCRIPTOR.message_types_by_name["RefusedIds"])
X509SVID = message_factory.GetMessageClass(DESCRIPTOR.message_types_by_name["X509SVID"])

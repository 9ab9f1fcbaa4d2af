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
    b'nodes\x18\x02 \x03(\x04"\x19\n\x17WatchRevocationsR'
    b'equest"\xaf\x01\n\x18WatchRevocationsRespo'
    b'nse\x12-\n\x0brevocations\x18\x01 \x03(\x0b2\x18.chanc'
    b'ery_sdk.Revocation\x12\x0f\n\x07current\x18\x02 '
    b'\x01(\x08\x12-\n\x0bwithdrawals\x18\x03 \x03(\x0b2\x18.chanc'
    b'ery_sdk.Withdrawal\x12\r\n\x05stale\x18\x04 \x01('
    b'\x08\x12\x15\n\rissuer_prefix\x18\x05 \x01(\t"\x13\n\x11Watc'
    b'hLocksRequest"M\n\x12WatchLocksRespo'
    b'nse\x12)\n\x07changes\x18\x01 \x01(\x0b2\x18.chancery_'
    b'sdk.RefusedIds\x12\x0c\n\x04more\x18\x02 \x01(\x08"\x11\n\x0f'
    b'X509SVIDRequest"\xd0\x01\n\x10X509SVIDResp'
    b'onse\x12%\n\x05svids\x18\x01 \x03(\x0b2\x16.chancery_s'
    b'dk.X509SVID\x12\x0b\n\x03crl\x18\x02 \x03(\x0c\x12O\n\x11fede'
    b'rated_bundles\x18\x03 \x03(\x0b24.chancery_s'
    b'dk.X509SVIDResponse.FederatedBun'
    b'dlesEntry\x1a7\n\x15FederatedBundlesEnt'
    b'ry\x12\x0b\n\x03key\x18\x01 \x01(\t\x12\r\n\x05value\x18\x02 \x01(\x0c:\x02'
    b'8\x01"\x13\n\x11WITBundlesRequest"\x84\x01\n\x12WITB'
    b'undlesResponse\x12>\n\x07bundles\x18\x01 \x03(\x0b2'
    b'-.chancery_sdk.WITBundlesRespons'
    b'e.BundlesEntry\x1a.\n\x0cBundlesEntry\x12\x0b'
    b'\n\x03key\x18\x01 \x01(\t\x12\r\n\x05value\x18\x02 \x01(\t:\x028\x01"!'
    b'\n\x05Proof\x12\x0b\n\x03wit\x18\x01 \x01(\t\x12\x0b\n\x03wpt\x18\x02 \x01('
    b'\t"\x17\n\x05Names\x12\x0e\n\x06values\x18\x01 \x03(\t"\x93\x01\n\x08I'
    b'dentity\x12\x11\n\tspiffe_id\x18\x01 \x01(\t\x12\x12\n\nx5'
    b'09_chain\x18\x02 \x03(\x0c\x12\x0b\n\x03jwt\x18\x03 \x01(\t\x12\x0b\n\x03w'
    b'it\x18\x04 \x01(\t\x12\x0b\n\x03wag\x18\x05 \x01(\t\x12\x12\n\nexpires'
    b'_at\x18\x06 \x01(\x03\x12\x0f\n\x07ends_at\x18\x07 \x01(\x03\x12\x14\n\x0cac'
    b'cess_token\x18\x08 \x01(\t";\n\nRevocation\x12\n'
    b'\n\x02id\x18\x01 \x01(\t\x12\x12\n\nrevoked_at\x18\x02 \x01(\x03\x12\r'
    b'\n\x05until\x18\x03 \x01(\x03"=\n\nWithdrawal\x12\n\n\x02i'
    b'd\x18\x01 \x01(\t\x12\x14\n\x0cwithdrawn_at\x18\x02 \x01(\x03\x12\r\n'
    b'\x05until\x18\x03 \x01(\x03"\x95\x01\n\nRefusedIds\x12A\n\ri'
    b'ssued_before\x18\x01 \x03(\x0b2*.chancery_sd'
    b'k.RefusedIds.IssuedBeforeEntry\x12\x0f'
    b'\n\x07removed\x18\x02 \x03(\t\x1a3\n\x11IssuedBeforeE'
    b'ntry\x12\x0b\n\x03key\x18\x01 \x01(\t\x12\r\n\x05value\x18\x02 \x01(\x03'
    b':\x028\x01"e\n\x08X509SVID\x12\x11\n\tspiffe_id\x18\x01 '
    b'\x01(\t\x12\x11\n\tx509_svid\x18\x02 \x01(\x0c\x12\x15\n\rx509_s'
    b'vid_key\x18\x03 \x01(\x0c\x12\x0e\n\x06bundle\x18\x04 \x01(\x0c\x12\x0c\n'
    b'\x04hint\x18\x05 \x01(\t*f\n\x04Kind\x12\x14\n\x10KIND_UNSP'
    b'ECIFIED\x10\x00\x12\r\n\tKIND_X509\x10\x01\x12\x0c\n\x08KIND'
    b'_JWT\x10\x02\x12\x0c\n\x08KIND_WIT\x10\x03\x12\x0c\n\x08KIND_WAG'
    b'\x10\x04\x12\x0f\n\x0bKIND_ACCESS\x10\x05b\x06proto3'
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
Withdrawal = message_factory.GetMessageClass(DESCRIPTOR.message_types_by_name["Withdrawal"])
RefusedIds = message_factory.GetMessageClass(DESCRIPTOR.message_types_by_name["RefusedIds"])
X509SVID = message_factory.GetMessageClass(DESCRIPTOR.message_types_by_name["X509SVID"])

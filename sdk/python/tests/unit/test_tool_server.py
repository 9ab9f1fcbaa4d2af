"""The decisions of examples/python/tool_server.py."""

import runpy
from types import SimpleNamespace

from harness import EXAMPLES

from chancery_sdk import _messages

PREFIX, ISSUERS = "spiffe://example.org/swarm/s", "https://oidc.test/swarms/"
OTHER = "https://department.test/swarms/s"
example = SimpleNamespace(**runpy.run_path(str(EXAMPLES / "tool_server.py")))


def statuses(issuers, configured_issuer=None, **fields):
    server = example.ToolServer(SimpleNamespace(trust_domain="example.org"), "https://tools.test", PREFIX, configured_issuer)
    server._revocations._apply(_messages.WatchRevocationsResponse(current=True, issuer_prefix=ISSUERS, **fields))
    return [server._authorize(example.Caller(f"{PREFIX}/t/a", "wit", "jti", [], issuer, "s"), "/whoami")[0] for issuer in issuers]


def test_authorize_other_issuer_refuses():
    assert statuses([f"{ISSUERS}s", OTHER, None]) == [200, 403, 403]
    assert statuses([f"{ISSUERS}s", OTHER], OTHER) == [403, 200]


def test_authorize_stale_or_revoked_refuses():
    assert statuses([f"{ISSUERS}s"], stale=True) == [503]
    assert statuses([f"{ISSUERS}s"], revocations=[_messages.Revocation(id=f"{PREFIX}/t", until=1 << 40)]) == [403]

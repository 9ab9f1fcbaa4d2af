import sys

import pytest
from harness import EXAMPLES, ROOT, run


def test_generate_check_messages_match_the_protos():
    assert run(sys.executable, str(ROOT / "sdk/python/generate.py"), "--check") == ""


@pytest.mark.parametrize("program", ["mcp_server.py", "mcp_client.py"])
def test_mcp_example_identity_takes_at_most_ten_lines(program):
    code = (EXAMPLES / program).read_text().split('"""', 2)[2].splitlines()
    marked = [line for line in code if line.endswith("  # identity")]
    assert 0 < len(marked) <= 10
    words = ("chancery", "minter", "agent", "caller", "verifier", "auth", "issuer", "token", "scope")
    assert [line for line in code if line not in marked and any(word in line.lower() for word in words)] == []

"""A name that points to several servers, of which the first is bad."""

import socket
from contextlib import ExitStack
from urllib.parse import urlsplit

import pytest
from platform_mock import https_server, write_certificate

from chancery_sdk import _https


@pytest.mark.parametrize("fault", ["hangs", "answers 503", "is stopped"])
def test_send_first_address_bad_uses_the_next_and_stays_there(fault, tmp_path, monkeypatch):
    certificate, key = write_certificate(tmp_path)
    refused, statuses = [], [200]

    def refuse(*_):
        refused.append(503)
        return 503, "no quorum"

    with ExitStack() as stack:
        if fault == "answers 503":
            bad = urlsplit(stack.enter_context(https_server(certificate, key, refuse))).port
        else:
            listener = stack.enter_context(socket.socket())
            listener.bind(("127.0.0.1", 0))
            bad = listener.getsockname()[1]
            if fault == "hangs":
                listener.listen()
        good = urlsplit(stack.enter_context(https_server(certificate, key, lambda *_: (statuses[0], "answer")))).port
        addresses = [(socket.AF_INET, socket.SOCK_STREAM, 0, "", ("127.0.0.1", port)) for port in (bad, good)]
        monkeypatch.setattr(socket, "getaddrinfo", lambda *_, **__: addresses)
        client = _https.HttpsClient(f"https://127.0.0.1:{good}/keys", certificate)

        assert [client.send(), client.send(b"a=b")] == [(200, b'"answer"')] * 2
        assert len(refused) == (fault == "answers 503")
        if fault == "is stopped":
            # A server's reason says more than another's refused connection.
            statuses[0] = 503
            assert client.send() == (503, b'"answer"')

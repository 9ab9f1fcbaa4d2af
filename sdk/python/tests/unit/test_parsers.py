"""Seeded property tests of the functions that parse bytes from outside."""

import json
from contextlib import suppress

import pytest
from certificates import self_signed

from chancery_sdk import CallError, LimitReachedError
from chancery_sdk._grpc import status_error, take_message
from chancery_sdk._jwt import parse_keys
from chancery_sdk.mcp._server import called_tools
from chancery_sdk.x509_source import split_der


def random_json(rng, words, depth=4):
    kind = rng.randrange(4 if depth else 1)
    if kind == 0:
        return rng.choice([None, 1, *words])
    values = [random_json(rng, words, depth - 1) for _ in range(rng.randrange(4))]
    return values if kind == 1 else {rng.choice(words): value for value in values}


def test_take_message_any_split_returns_the_messages(rng):
    for _ in range(300):
        messages = [rng.randbytes(rng.choice([0, 1, 300])) for _ in range(5)]
        wire, buffer, taken = b"".join(b"\0" + len(each).to_bytes(4, "big") + each for each in messages), bytearray(), []
        while wire:
            size = rng.randint(1, 200)
            buffer += wire[:size]
            wire = wire[size:]
            taken += iter(lambda buffer=buffer: take_message(buffer), None)
        assert (taken, buffer) == (messages, b"")


@pytest.mark.parametrize("prefix", [b"\1\0\0\0\0", b"\0\xff\xff\xff\xff"])
def test_take_message_compressed_or_huge_raises(prefix):
    with pytest.raises(CallError):
        take_message(bytearray(prefix))


def test_status_error_random_trailers_is_none_only_for_ok(rng):
    values = ["0", "8", "14", "-1", "99", "", "²", "%ff%", "9" * 5000, "250"]
    for _ in range(2000):
        headers = {name: rng.choice(values) for name in ("grpc-status", "grpc-message", "grpc-retry-pushback-ms") if rng.random() < 0.8}
        error = status_error(headers)
        assert (error is None) == (headers.get("grpc-status") == "0")
        if isinstance(error, LimitReachedError):
            expected = {None: 1, "0": 0, "8": 0.008, "14": 0.014, "99": 0.099, "250": 0.25}
            assert error.retry_after == expected.get(headers.get("grpc-retry-pushback-ms"))


def test_split_der_damaged_chain_raises_or_keeps_all_bytes(rng):
    certificates = [self_signed("spiffe://example.org/a").chain[0] for _ in range(3)]
    chain = b"".join(certificates)
    assert split_der(chain) == certificates
    for _ in range(2000):
        index = rng.choice([0, 1, 2, 3, rng.randrange(len(chain))])
        damaged = chain[:index] + rng.randbytes(rng.randrange(3)) + chain[index + 1 : rng.choice([None, index + 2])]
        with suppress(ValueError):
            assert b"".join(split_der(damaged)) == damaged


def test_parse_keys_random_json_returns_no_key(rng):
    for _ in range(2000):
        with suppress(ValueError):
            assert parse_keys(json.dumps({"keys": random_json(rng, ["kty", "EC", "RSA", "oct", "k", "kid", "use"])}), ["sig"]) == {}


def test_called_tools_random_json_raises_or_returns_names(rng):
    for _ in range(2000):
        message = {"method": "tools/call", "params": random_json(rng, ["name", "publish"], 2)}
        with suppress(ValueError):
            tools = called_tools(json.dumps(rng.choice([message, [message]])).encode())
            assert tools == [message["params"]["name"]] and isinstance(tools[0], str)
    with pytest.raises(ValueError, match="not a JSON-RPC message"):
        called_tools(b"[" * 100_000)

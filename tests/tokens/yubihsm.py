"""Simulates a YubiHSM 2 and its connector, for Yubico's PKCS#11 module: yubihsm.py PORT FOLDER.

Authentication key 1 has the password "password". Only EC keys exist. While FOLDER/down exists, the connector does not
answer. FOLDER/sessions has the number of open sessions; the device has 16, and frees one after 30 idle seconds.
"""

import hashlib
import os
import struct
import sys
import time
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

from cryptography.hazmat.primitives import ciphers, cmac, hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, utils

OPAQUE, AUTHENTICATION, ASYMMETRIC = 1, 2, 3
INVALID_COMMAND, INVALID_SESSION, AUTHENTICATION_FAILED, SESSIONS_FULL, NOT_FOUND = 1, 3, 4, 5, 11
PORT, FOLDER = int(sys.argv[1]), Path(sys.argv[2])


class DeviceError(Exception):
    pass


def message(command, data):
    return bytes([command]) + len(data).to_bytes(2, "big") + data


def dispatch(handlers, request):
    command, length = struct.unpack_from(">BH", request)
    try:
        if command not in handlers:
            raise DeviceError(INVALID_COMMAND)
        return message(command + 0x80, handlers[command](request[3 : 3 + length]))
    except DeviceError as error:
        return message(0x7F, bytes(error.args))


def aes_cmac(key, data):
    context = cmac.CMAC(ciphers.algorithms.AES(key))
    context.update(data)
    return context.finalize()


class Channel:
    """One session of SCP03 (GlobalPlatform, Amendment D)."""

    def __init__(self, challenges):
        def kdf(key, constant, size=16):
            return aes_cmac(key, struct.pack(">11xBxHB", constant, 8 * size, 1) + challenges)[:size]

        static = hashlib.pbkdf2_hmac("sha256", b"password", b"Yubico", 10_000, 32)
        self.aes = ciphers.algorithms.AES(kdf(static[:16], 4))
        self.request_key, self.response_key = kdf(static[16:], 6), kdf(static[16:], 7)
        self.cryptogram = kdf(self.request_key, 0, 8)
        self.last_mac, self.counter, self.used_at = bytes(16), 0, time.monotonic()

    def verify(self, request):
        self.last_mac, self.used_at = aes_cmac(self.request_key, self.last_mac + request[:-8]), time.monotonic()
        if not self.last_mac.startswith(request[-8:]):
            raise DeviceError(AUTHENTICATION_FAILED)

    def exchange(self, data, handlers):
        self.counter += 1
        vector = ciphers.Cipher(self.aes, ciphers.modes.ECB()).encryptor().update(self.counter.to_bytes(16, "big"))
        cbc = ciphers.Cipher(self.aes, ciphers.modes.CBC(vector))
        response = dispatch(handlers, cbc.decryptor().update(data[1:-8]))
        sealed = data[:1] + cbc.encryptor().update(response + b"\x80".ljust(16 - len(response) % 16, b"\0"))
        return sealed + aes_cmac(self.response_key, self.last_mac + struct.pack(">BH", 0x85, len(sealed) + 8) + sealed)[:8]


@dataclass
class Item:
    label: bytes
    domains: int
    capabilities: bytes
    algorithm: int
    content: object = b""


class Device:
    def __init__(self):
        self.channels = {}
        self.items = {(1, AUTHENTICATION): Item(bytes(40), 0xFFFF, b"\xff" * 8, 38)}

    def handle(self, request):
        self.channels = {n: c for n, c in self.channels.items() if time.monotonic() < c.used_at + 30}
        # Firmware, serial number, size and use of the log, algorithms.
        info = struct.pack(">3BI9B", 2, 4, 0, 1_000_001, 62, 0, 12, 13, 23, 30, 38, 43, 44)
        response = dispatch({3: self.open, 4: self.authenticate, 5: self.in_session, 6: lambda _: info}, request)
        (FOLDER / "sessions.new").write_text(str(len(self.channels)))
        (FOLDER / "sessions.new").replace(FOLDER / "sessions")
        return response

    def open(self, data):
        number = next((n for n in range(16) if n not in self.channels), None)
        if number is None:
            raise DeviceError(SESSIONS_FULL)
        challenge = os.urandom(8)
        self.channels[number] = Channel(data[2:] + challenge)
        return bytes([number]) + challenge + self.channels[number].cryptogram

    def authenticate(self, data, command=4):
        if data[0] not in self.channels:
            raise DeviceError(INVALID_SESSION)
        self.channels[data[0]].verify(message(command, data))
        return b""

    def in_session(self, data):
        def close(_):
            del self.channels[data[0]]
            return b""

        self.authenticate(data, 5)
        handlers = {
            0x40: close,
            0x42: lambda data: self.create(OPAQUE, data),
            0x43: lambda data: self.items[self.name(data, OPAQUE)].content,
            0x46: lambda data: self.create(ASYMMETRIC, data),
            0x48: self.search,
            0x4E: self.describe,
            0x54: self.public_key,
            0x56: self.sign,
            0x58: self.delete,
        }
        return self.channels[data[0]].exchange(data, handlers)

    def name(self, data, kind=None):
        name = (int.from_bytes(data[:2], "big"), kind or data[2])
        if name not in self.items:
            raise DeviceError(NOT_FOUND)
        return name

    def create(self, kind, data):
        number, *fields = struct.unpack_from(">H40sH8sB", data)
        while number in (0, 0xFFFF) or (number, kind) in self.items:
            number = int.from_bytes(os.urandom(2), "big")
        item = self.items[number, kind] = Item(*fields, data[53:])
        if kind == ASYMMETRIC:
            item.content = ec.generate_private_key({12: ec.SECP256R1(), 13: ec.SECP384R1()}[item.algorithm])
        return number.to_bytes(2, "big")

    def search(self, data):
        filters, found = {}, b""
        while data:
            end = 1 + (2, 1, 2, 8, 1, 40)[data[0] - 1]
            filters[data[0]], data = data[1:end], data[end:]
        for (number, kind), item in self.items.items():
            values = {1: number.to_bytes(2, "big"), 2: bytes([kind]), 5: bytes([item.algorithm]), 6: item.label}
            if all(filters.get(tag, value) == value for tag, value in values.items()):
                found += struct.pack(">HBx", number, kind)
        return found

    def describe(self, data):
        number, kind = self.name(data)
        item = self.items[number, kind]
        size, origin = (96, 1) if kind == ASYMMETRIC else (len(item.content), 2)
        rights = item.capabilities
        return struct.pack(">8s3H2BxB40s8s", rights, number, size, item.domains, kind, item.algorithm, origin, item.label, rights)

    def public_key(self, data):
        item = self.items[self.name(data, ASYMMETRIC)]
        point = item.content.public_key().public_bytes(serialization.Encoding.X962, serialization.PublicFormat.UncompressedPoint)
        return bytes([item.algorithm]) + point[1:]

    def sign(self, data):
        digest = {32: hashes.SHA256(), 48: hashes.SHA384()}[len(data) - 2]
        return self.items[self.name(data, ASYMMETRIC)].content.sign(data[2:], ec.ECDSA(utils.Prehashed(digest)))

    def delete(self, data):
        del self.items[self.name(data)]
        return b""


class Connector(BaseHTTPRequestHandler):
    device = Device()

    def do_POST(self):
        request = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        if (FOLDER / "down").exists():
            return
        status = f"status=OK\nserial=*\nversion=3.0.5\npid={os.getpid()}\naddress=127.0.0.1\nport={PORT}\n"
        body = self.device.handle(request) if request else status.encode()
        self.send_response_only(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    do_GET = do_POST


HTTPServer.request_queue_size = 64
server = HTTPServer(("127.0.0.1", PORT), Connector)
(FOLDER / "sessions").write_text("0")
server.serve_forever()

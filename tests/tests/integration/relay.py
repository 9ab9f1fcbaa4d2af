"""Forwards TCP connections on loopback from another source address. Usage: relay.py PORT TARGET_PORT SOURCE"""

import asyncio
import contextlib
import sys


async def copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    with contextlib.suppress(OSError), contextlib.closing(writer):
        while data := await reader.read(65536):
            writer.write(data)
            await writer.drain()


async def forward(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    answers, requests = await asyncio.open_connection("127.0.0.1", int(sys.argv[2]), local_addr=(sys.argv[3], 0))
    await asyncio.gather(copy(reader, requests), copy(answers, writer))


async def main() -> None:
    server = await asyncio.start_server(forward, "127.0.0.1", int(sys.argv[1]))
    print("listening", flush=True)
    await server.serve_forever()


asyncio.run(main())

"""A fake Workload API on a Unix socket."""

import asyncio
from collections import Counter, defaultdict

import h2.config
import h2.connection
import h2.events

PERMISSION_DENIED, UNIMPLEMENTED, UNAVAILABLE = 7, 12, 14


class FakeWorkloadApi:
    """Sends what a test queues for a method: messages, or a status that ends the stream."""

    def __init__(self, path):
        self.socket = f"unix://{path}"
        self.calls = Counter()
        self.headers = {}
        self._path = path
        self._queues = defaultdict(asyncio.Queue)
        self._tasks = []

    async def __aenter__(self):
        self._server = await asyncio.start_unix_server(lambda *ends: self._tasks.append(asyncio.create_task(self._serve(*ends))), self._path)
        return self

    async def __aexit__(self, *_):
        self._server.close()
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    def send(self, method, *answers):
        for answer in answers:
            self._queues[method].put_nowait(answer)

    async def _serve(self, reader, writer):
        """Serves one call, because each watcher has its own connection."""
        http = h2.connection.H2Connection(h2.config.H2Configuration(client_side=False, header_encoding="ascii"))
        http.initiate_connection()
        try:
            requests = []
            while not requests:
                if not (data := await reader.read(1 << 16)):
                    return
                requests = [event for event in http.receive_data(data) if isinstance(event, h2.events.RequestReceived)]
            stream, method = requests[0].stream_id, dict(requests[0].headers)[":path"]
            self.calls[method] += 1
            self.headers[method] = dict(requests[0].headers)
            http.send_headers(stream, [(":status", "200"), ("content-type", "application/grpc")])
            while not isinstance(answer := await self._queues[method].get(), int):
                payload = answer.SerializeToString()
                http.send_data(stream, b"\0" + len(payload).to_bytes(4, "big") + payload)
                writer.write(http.data_to_send())
            http.send_headers(stream, [("grpc-status", str(answer))], end_stream=True)
            writer.write(http.data_to_send())
            while await reader.read(1 << 16):
                pass
        finally:
            writer.close()

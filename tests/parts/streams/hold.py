"""go-spiffe, py-spiffe, java-spiffe and Envoy each hold a stream, and use its first identity for mutual TLS once a second.

`streams.py` starts this program. Each round prints `ok` and the serial numbers of the four SVIDs, or `failed` and why.
"""

import http.client
import json
import os
import string
import subprocess
import sys
import time
from pathlib import Path

ENVOY = "127.0.0.1:19443"


class Workload:
    """One of tests/interop/workloads."""

    def __init__(self, name: str, words: list[str]) -> None:
        self.name = name
        # It takes the first identity that has no hint.
        self.process = subprocess.Popen([*words, ""], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, bufsize=1)

    def ask(self, request: str) -> list[str]:
        print(request, file=self.process.stdin)
        answer = self.process.stdout.readline().split()
        if answer[:1] != ["ok"]:
            raise ValueError(f"{self.name}: {request}: {' '.join(answer)}")
        return answer[1:]


def envoy_serial() -> str | None:
    connection = http.client.HTTPConnection("127.0.0.1", 19901, timeout=60)
    try:
        connection.request("GET", "/ready")
        response = connection.getresponse()
        if response.read().strip() != b"LIVE":
            return None
        connection.request("GET", "/certs")
        return json.load(connection.getresponse())["certificates"][0]["cert_chain"][0]["serial_number"]
    except ConnectionError:
        return None
    finally:
        connection.close()


def main() -> None:
    settings = json.loads(Path(sys.argv[1]).read_text())
    first = settings["first"]
    workloads = [Workload(name, words) for name, words in settings["workloads"].items()]
    listeners = [workload.ask(f"serve {first}")[0] for workload in workloads]
    config = string.Template(Path(__file__).with_name("envoy.yaml").read_text()).substitute(
        port=listeners[0].rpartition(":")[2], socket=os.environ["SPIFFE_ENDPOINT_SOCKET"].removeprefix("unix://")
    )
    envoy = subprocess.Popen([settings["envoy"], "--config-yaml", config, "--concurrency", "1", "--disable-hot-restart", "-l", "warn"])
    while not envoy_serial():
        if envoy.poll() is not None:
            sys.exit("Envoy has ended")
        time.sleep(0.2)
    while True:
        try:
            serials = []
            for workload, neighbour in zip(workloads, listeners[1:] + listeners[:1], strict=True):
                # Each side accepts only the first identity. The greeting through Envoy has the one that Envoy presents as a client.
                seen = workload.ask(f"dial {neighbour} {first}") + workload.ask(f"dial {ENVOY} {first}")
                own, serial, *_ = workload.ask("state")
                if [own, *seen] != [first] * 3:
                    raise ValueError(f"{workload.name} is {own}, and its peers saw {seen}")
                serials.append(serial)
            print("ok", *serials, envoy_serial(), flush=True)
        except ValueError as error:
            print("failed", error, flush=True)
        time.sleep(1)


if __name__ == "__main__":
    main()

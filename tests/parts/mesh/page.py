"""Runs the code blocks of the Istio guide, with local charts and images."""

import json
import re
import textwrap
from pathlib import Path

from cluster import CHART, DIR, Json, run
from images import ISTIO
from release import CHART_FILE, CSI_DRIVER

RESOURCES = {"requests": {"cpu": "10m", "memory": "40Mi"}}
# The test's values for each chart. They come first, so the guide's values override them.
VALUES: dict[str, Json] = {
    "istiod": {
        "autoscaleEnabled": False,
        "resources": RESOURCES,
        # These need extensions that the stock Envoy lacks.
        "telemetry": {"enabled": False},
        "env": {"PILOT_ENABLE_METADATA_EXCHANGE": "false", "PILOT_ENABLE_ALPN_FILTER": "false"},
        # A retry would hide a failed handshake.
        "meshConfig": {"defaultHttpRetryPolicy": {"attempts": 0}},
        "global": {"hub": "localhost", "tag": "1", "imagePullPolicy": "Never", "nativeNftables": True, "proxy": {"resources": RESOURCES}},
    },
    "gateway": {
        "imagePullPolicy": "Never",
        "resources": RESOURCES,
        "autoscaling": {"enabled": False},
        "service": {"type": "ClusterIP"},
        # A gateway that stops must accept connections until it has left the Service.
        "lifecycle": {"preStop": {"sleep": {"seconds": 10}}},
    },
    # Its pods exist only for their tokens.
    "ztunnel": {"imagePullPolicy": "Never", "nodeSelector": {"kubelet": "none"}},
    "chancery": {"csiDriver": CSI_DRIVER},
}
CHARTS = {f"istio/{chart.name}": chart for chart in ISTIO.glob("charts/*")} | {CHART_FILE: Path(CHART).resolve()}
# The guide's code blocks, also those in lists.
BLOCKS = [textwrap.dedent(block) for block in re.findall(r"^ *```\w+\n(.*?)^ *```$", Path("docs/guides/kubernetes/istio.md").read_text(), re.DOTALL | re.MULTILINE)]
UNUSED = set(BLOCKS)


def block(*parts: str) -> str:
    """The only block that contains all these parts."""
    found = [block for block in BLOCKS if all(part in block for part in parts)]
    assert len(found) == 1, f"the guide has {len(found)} blocks with {parts}; this test needs one"
    UNUSED.discard(found[0])
    return found[0]


def shell(script: str) -> str:
    """Runs commands, which may call the guide's shell functions."""
    script = block("set_chancery()") + script
    for name, chart in CHARTS.items():
        values = DIR / f"test-{chart.name}.json"
        values.write_text(json.dumps(VALUES.get(chart.name, {})))
        script = script.replace(name, f"{chart} -f {values} --timeout 9m")
    return run("bash", "-euo", "pipefail", "-c", f"cd {DIR}\n{script}", seconds=1800)


def follow(*parts: str) -> str:
    return shell(block(*parts))


def save(*files: str) -> None:
    """Writes files of the guide. Each has its name in its first line."""
    for file in files:
        (DIR / file).write_text(block(f"# {file}\n"))

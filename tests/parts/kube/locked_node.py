"""A node that is locked by its name cannot return as a new Node."""

import os
import shutil
import signal
import subprocess
from pathlib import Path

from agent_rollout import state_folder
from cluster import DIR, SOCKETS, chancery, failure, get, kubectl, run, until

HOST = "k8s:default/node1"
AGENTS = "-l app.kubernetes.io/component=agent"


def restart_kubelet() -> None:
    """A kubelet registers its Node only when it starts."""
    pid = int(run("pgrep", "-x", "kubelet"))
    words = Path(f"/proc/{pid}/cmdline").read_text().split("\0")[:-1]
    os.kill(pid, signal.SIGTERM)
    until("end of the kubelet", lambda: not Path(f"/proc/{pid}/exe").exists())
    with (DIR / "log/kubelet").open("a") as log:
        subprocess.Popen(words, stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True)


def healthcheck() -> str:
    return run("chancery-agent", "healthcheck", "-socketPath", f"{SOCKETS}/api.sock")


def locked_node() -> None:
    """The warning `origin_closed` outlasts the step, so `cluster status -check` fails after it."""
    old = get("node node1")["metadata"]["uid"]
    chancery(f"lock -host {HOST} -reason stolen")
    kubectl("delete node node1")
    restart_kubelet()
    new = until("new Node", lambda: get("node node1"))["metadata"]["uid"]
    assert new != old

    # A new machine has no state, and its agent has a token that names the new Node.
    shutil.rmtree(state_folder())
    kubectl(f"-n chancery delete pod {AGENTS}")
    until("refusal", lambda: "locked" in kubectl(f"-n chancery logs {AGENTS} -c agent"))
    until("condition", lambda: "origin_closed" in chancery("cluster status -output json"))
    assert new not in chancery("agent list")
    failure(healthcheck)

    chancery(f"unlock -host {HOST}")
    until("agent of the new Node", lambda: new in chancery("agent list"))
    until("healthy agent", healthcheck)

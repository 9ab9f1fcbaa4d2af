"""Runs the commands of docs/runbooks/recovery-on-kubernetes.md, on a cluster that loses volumes."""

import json
import os
import re
import shutil
import tempfile
import textwrap
from pathlib import Path

import oci
from cluster import (
    CHART,
    DIR,
    SOCKETS,
    Json,
    add_volumes,
    apply,
    chancery,
    delete_for_replacement,
    documented,
    entries,
    failure,
    get,
    helm,
    kubectl,
    run,
    until,
)
from release import Release

PAGE = "runbooks/recovery-on-kubernetes.md"
SERVER_PODS = "app.kubernetes.io/instance=chancery,app.kubernetes.io/component=server"
BACKUPS = DIR / "volume-backups-0"
READ_ID = "CLUSTER=$(kubectl -n chancery get"
FINISH = "recovery.clusterID=,"


def blocks(*texts: str) -> str:
    """The first block of the page that contains each text."""
    found = re.findall(r"```sh\n(.*?)```", Path("docs", PAGE).read_text(), re.DOTALL)
    return "".join(textwrap.dedent(next(block for block in found if text in block)) for text in texts)


def restore_without_log() -> str:
    """The block that restores, with the value for a new volume that has no audit log."""
    return blocks("recovery.pod=0").replace("recovery.pod=0", "recovery.pod=0,recovery.acceptIncompleteLog=true")


def runbook(*texts: str, first: str = "") -> str:
    """Runs those blocks in one shell."""
    script = f"cd {DIR}\n{first}\n{blocks(*texts)}"
    return run("bash", "-euc", script.replace("chancery-chart-VERSION.tgz", str(Path(CHART).resolve())))


def import_kubectl_image() -> str:
    """Builds an image with busybox and kubectl. Returns its name."""
    name = "localhost/kubectl:1"
    with tempfile.TemporaryDirectory(dir=DIR) as folder:
        tree, archive = Path(folder, "tree"), Path(folder, "kubectl.tar")
        (tree / "bin").mkdir(parents=True)
        programs = [str(shutil.which(program)) for program in ("busybox", "kubectl")]
        for program in programs:
            shutil.copy(program, tree / "bin")
        for link in ("sh", "sleep"):
            (tree / "bin" / link).symlink_to("busybox")
        # Some builds of kubectl need the dynamic loader, but no library.
        for loader in re.findall(r"interpreter: /(.*)]", run("readelf", "--program-headers", programs[1])):
            (tree / loader).parent.mkdir(parents=True)
            shutil.copy(Path("/", loader), tree / loader)
        architecture = run("dpkg", "--print-architecture").strip()
        config = {"Env": ["PATH=/bin"], "Labels": {}}
        oci.write(archive, name, architecture, config, [oci.layer(tree, {}, 0)], 0)
        run("ctr", "-a", DIR / "containerd.sock", "-n", "k8s.io", "images", "import", archive)
    return name


def cluster_id() -> str:
    """Waits for three voters."""

    def whole() -> str | None:
        status = json.loads(chancery("cluster status -output json"))
        voters = [member for member in status["members"] if member["reachable"] and member["role"] in ("leader", "voter")]
        return str(status["cluster_id"]) if len(voters) == len(status["members"]) == 3 else None

    kubectl("-n chancery rollout status statefulset/chancery-server --timeout 5m")
    return until("three voters", whole)


def add_entry(name: str) -> None:
    """At the pod that will survive, so that it has the entry."""
    flags = f"-entryID {name} -parentID spiffe://example.org/recovery -spiffeID spiffe://example.org/{name} -selector unix:uid:1"
    kubectl(f"-n chancery exec chancery-server-1 -- chancery entry create {flags}")


def own_entries() -> set[str]:
    return {entry["id"] for entry in entries("-parentID spiffe://example.org/recovery")}


def lose_volumes(prefix: str, *pods: int) -> None:
    """The pods start again with empty volumes."""
    add_volumes(prefix, len(pods))
    delete_for_replacement(" ".join(f"pvc/data-chancery-server-{pod} pod/chancery-server-{pod}" for pod in pods))
    until("new pods", lambda: [kubectl(f"-n chancery exec chancery-server-{pod} -- chancery --version") for pod in pods])


def restart_servers() -> None:
    delete_for_replacement(f"pod -l {SERVER_PODS}")


def back_up(job: str) -> Json:
    """Runs the CronJob once. Returns the status of the job when a pod has ended."""

    def ended() -> Json | None:
        status: Json = get(f"-n chancery job {job}")["status"]
        return status if status.get("succeeded") or status.get("failed") else None

    kubectl(f"-n chancery create job {job} --from cronjob/chancery-backup")
    return until("end of the backup", ended)


def stored() -> list[str]:
    return sorted(file.name for file in BACKUPS.iterdir())


def check_agent(name: str) -> None:
    """The running agent of the node serves an SVID for a new entry, which only this cluster has."""
    parent = f"spiffe://example.org/spire/agent/k8s_psat/default/{get('node node1')['metadata']['uid']}"
    chancery(f"entry create -entryID {name} -parentID {parent} -spiffeID spiffe://example.org/{name} -selector unix:uid:0")
    fetch = f"chancery-agent api fetch x509 -socketPath {SOCKETS}/api.sock"
    until("SVID from the agent", lambda: f"spiffe://example.org/{name}" in run(*fetch.split()), 300)
    chancery(f"entry delete -entryID {name}")


def reinstalled() -> None:
    """The volumes and the passphrase outlast the release, so the same cluster continues."""

    def kept() -> tuple[str, str, Json]:
        return cluster_id(), chancery("bundle show"), get("-n chancery secret chancery-passphrase")["data"]

    before, values = kept(), run("helm", "get", "values", "chancery", "-n", "chancery", "-o", "json")
    add_entry("kept")
    run("helm", "uninstall", "chancery", "-n", "chancery", "--wait")
    kubectl("-n chancery wait pod --for delete --timeout 2m -l", "app.kubernetes.io/component in (server,agent)")
    helm(json.loads(values))
    assert kept() == before and own_entries() == {"kept"}
    check_agent("after-reinstallation")
    chancery("entry delete -entryID kept")


def scheduled_backups() -> None:
    add_volumes("backups", 1)
    spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}, "volumeName": BACKUPS.name}
    apply("PersistentVolumeClaim", "backups", {"namespace": "chancery"}, spec=spec)
    values = re.sub("registry.example.org.*", import_kubectl_image(), documented(PAGE, 1)).replace("keep: 14", "keep: 2")
    # No scheduled job runs during the test.
    values = values.replace("17 3 * * *", "0 0 29 2 *")
    run("helm", *f"upgrade chancery {CHART} -n chancery --reset-then-reuse-values --wait -f -".split(), stdin=values)
    flags = "trustDomain=a,monitoring.prometheusOperator=true"
    rendered = run("helm", "template", CHART, "--set", flags, "-s", "templates/backup.yaml", "-f", "-", stdin=values)
    (DIR / "backup-rules.yaml").write_text(textwrap.dedent(rendered.rsplit("\nspec:\n", 1)[1]))
    run("promtool", "check", "rules", DIR / "backup-rules.yaml")
    cluster_id()

    add_entry("saved")
    assert "Holds" in runbook("backup verify")
    log = runbook("create job first-backup")
    [first] = stored()
    assert first in log
    assert back_up("second-backup").get("succeeded") and back_up("third-backup").get("succeeded")
    assert len(stored()) == 2 and first not in stored(), stored()


def two_volumes_lost() -> None:
    old, backups = cluster_id(), stored()
    add_entry("recovered")
    lose_volumes("recovered", 0, 2)
    assert back_up("no-quorum").get("failed") and stored() == backups
    kubectl("-n chancery delete job no-quorum")

    runbook("POD=1", 'recovery.pod="$POD"')
    new = cluster_id()
    assert new != old and own_entries() == {"saved", "recovered"}
    check_agent("after-recovery")

    # The values stay set.
    add_entry("later")
    restart_servers()
    assert cluster_id() == new and own_entries() == {"saved", "recovered", "later"}


def all_volumes_lost() -> None:
    """The values of the recovery may still be set."""
    old = cluster_id()
    add_entry("complete")
    # On a new volume, the server creates the folder with its first own backup.
    until("full backup", lambda: runbook("backup full"))
    saved, bundle = own_entries(), get("-n chancery configmap chancery-bundle")["data"]
    lose_volumes("restored", 0, 1, 2)
    until("servers that stand by", lambda: old in failure(lambda: kubectl("-n chancery exec chancery-server-0 -- chancery status -check")))
    assert get("-n chancery configmap chancery-bundle")["data"] == bundle
    assert "needs recovery.clusterID" in failure(lambda: helm({"recovery": {"clusterID": "", "backup": "a.backup"}}))

    runbook(first=blocks(READ_ID, "generic recovery-key", "BACKUP=chancery.age") + restore_without_log())
    restored = cluster_id()
    assert restored != old and own_entries() == saved
    assert get("-n chancery configmap chancery-bundle")["data"]["bundle.crt"] == bundle["bundle.crt"]
    check_agent("after-restore")
    add_entry("newer")
    restart_servers()
    assert cluster_id() == restored and own_entries() == saved | {"newer"}

    # Back to an earlier time.
    runbook(READ_ID, "BACKUP=chancery.age", "recovery.pod=0")
    earlier = cluster_id()
    assert earlier != restored and own_entries() == saved
    runbook(FINISH)
    assert cluster_id() == earlier
    check_agent("after-second-restore")
    for name in own_entries():
        chancery(f"entry delete -entryID {name}")


def published_roots() -> set[str]:
    pem = get("-n chancery configmap chancery-bundle")["data"]["bundle.crt"]
    return set(re.findall(r"-----BEGIN.*?-----END CERTIFICATE-----", pem, re.DOTALL))


def until_logged(text: str) -> None:
    until(text, lambda: text in kubectl("-n chancery logs chancery-server-0"))


def roots_changed_after_backup() -> None:
    """Without an audit log, only the ConfigMap shows that the backup's root was stolen, and which root workloads use."""
    until("full backup", lambda: runbook("backup full"))
    stolen = published_roots()
    until("new root", lambda: published_roots().isdisjoint(stolen) or not chancery("rotate -compromised -force"), 300)
    current = published_roots()
    lose_volumes("stolen", 0, 1, 2)

    restore = restore_without_log().rpartition("kubectl -n chancery rollout")[0]
    runbook(first=blocks(READ_ID, "generic recovery-key", "BACKUP=chancery.age") + restore)
    until_logged("configmaps/chancery-bundle shows that")
    assert published_roots() == current

    Release("chancery").helm({"recovery": {"acceptNewRoots": True}}, flags="")
    restart_servers()
    cluster_id()
    until_logged("kept for a day")
    until("a new root beside the one in use", lambda: published_roots() > current)
    assert published_roots().isdisjoint(stolen)
    check_agent("after-theft")
    runbook(FINISH)


def passphrase_lost() -> None:
    """The volumes outlast the Secret, as when they are bound again after the namespace was deleted."""
    old, roots = cluster_id(), published_roots()
    until("full backup", lambda: runbook("backup full"))
    kubectl("-n chancery patch secret chancery-passphrase -p", json.dumps({"stringData": {"passphrase": os.urandom(32).hex()}}))
    restart_servers()
    until_logged("the passphrase does not open it")

    restore = blocks("recovery.pod=0").rpartition("kubectl -n chancery rollout")[0]
    runbook(first=blocks(READ_ID, "generic recovery-key") + "BACKUP=none.age\n" + restore)
    status = "-n chancery exec chancery-server-0 -- chancery status -check"
    newest = until("the name of a backup", lambda: re.search(r"newest is /var/lib/chancery/(\S+\.age)", failure(lambda: kubectl(status))))
    runbook("recovery.pod=0", first=blocks(READ_ID) + f"BACKUP={newest[1]}")
    assert cluster_id() != old and published_roots() == roots
    check_agent("after-new-passphrase")
    runbook(FINISH)

"""Runs deploy/load-job.yaml with the commands of docs/guides/load.md, but shorter and with less CPU."""

from pathlib import Path

from cluster import DIR, get
from release import Release, examples


def load_job() -> None:
    manifest = Path("deploy/load-job.yaml").read_text().replace("--duration=1m", "--duration=5s").replace('cpu: "1"', "cpu: 10m")
    (DIR / "load-job.yaml").write_text(manifest)
    tag = get("-n chancery pod chancery-server-0")["spec"]["containers"][0]["image"].rpartition(":")[2]
    script = examples("guides/load.md", "sh", "**In Kubernetes**")[0].replace("deploy/load-job.yaml", "load-job.yaml").replace("+3 min", "+45 sec")
    script = script.replace("registry.example.org/chancery-load:VERSION", f"localhost/chancery-load:{tag}")
    # The pods share the processors with the whole cluster, so the test does not judge their speed.
    script = script.replace("p99=50ms", "p99=10s")
    print(Release("chancery-load").shell(script.replace("-n chancery-load", "--namespace=chancery-load")), end="")
    assert list((DIR / "results").iterdir())

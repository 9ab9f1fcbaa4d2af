"""A verifier that mounts the bundle's ConfigMap has each new root before a server signs with it."""

import re
from concurrent.futures import ThreadPoolExecutor, wait

from cluster import DIR, apply, chancery, delete_for_replacement, run, until
from release import Release

SERVERS = Release("chancery")


def mint(pod: int) -> str:
    output = SERVERS.kubectl(f"exec chancery-server-{pod} -- chancery x509 mint -spiffeID spiffe://example.org/minted -ttl 60s")
    return str(re.findall(r"-----BEGIN CERTIFICATE.*?END CERTIFICATE-----\n", output, re.DOTALL)[0])


def verify(svid: str) -> str:
    """Verifies it with the file that the pod sees now. Returns the key ID of its root."""
    (DIR / "mounted.pem").write_text(SERVERS.kubectl("exec verifier -- cat /bundle/bundle.crt"))
    run("openssl", "verify", "-CAfile", DIR / "mounted.pem", stdin=svid)
    return run("openssl", "x509", "-noout", "-ext", "authorityKeyIdentifier", stdin=svid)


def roots() -> set[str]:
    return {verify(mint(pod)) for pod in range(3)}


def mounted_bundle() -> None:
    container = {"name": "c", "image": "localhost/busybox:1", "volumeMounts": [{"name": "bundle", "mountPath": "/bundle"}]}
    volume = {"name": "bundle", "configMap": {"name": "chancery-bundle"}}
    apply("Pod", "verifier", {"namespace": "chancery"}, spec={"containers": [container], "volumes": [volume]})
    old = until("verifier", roots)
    with ThreadPoolExecutor() as pool:
        rotation = pool.submit(chancery, "rotate")
        while not wait([rotation], timeout=3).done:
            roots()
        print(rotation.result(), end="")
    rotated = roots()
    assert not rotated & old

    SERVERS.add_volumes(1)
    delete_for_replacement("pvc/data-chancery-server-2 pod/chancery-server-2")
    assert verify(until("SVID from the new member", lambda: mint(2), 300)) in rotated
    SERVERS.kubectl("delete pod verifier --now")
    SERVERS.members()

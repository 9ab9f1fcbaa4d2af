"""The steps of tests/parts/istio, in order. Arguments name the steps to run instead."""

import sys
import time
from contextlib import suppress

from agent_socket import socket_mesh, socket_rotation, socket_without_native_sidecar
from ambient import (
    ambient_mode,
    locks,
    many_pods,
    refused_impersonation,
    refused_requests,
    refused_selectors,
    refused_tokens,
    remove_ambient,
)
from cluster import Failed, kubectl
from connections import locked_id, locked_node, open_connections, wrong_port
from images import images
from installation import remove_all
from move import remove_old_ca, stock_mesh, switch_proxies, trust_both_roots, way_back
from new_mesh import (
    istiod_certificate_renewed,
    leader_killed,
    new_mesh,
    new_namespace,
    permissions,
    rotation,
    turning_off_refused,
    volume_replaced_with_own_roots,
    volume_replaced_with_shared_keys,
)
from page import UNUSED, block

STEPS = [images, new_mesh, permissions, new_namespace, istiod_certificate_renewed, leader_killed]
STEPS += [ambient_mode, many_pods, refused_tokens, refused_requests, refused_impersonation, refused_selectors, locks, remove_ambient]
STEPS += [rotation, volume_replaced_with_own_roots, turning_off_refused]
STEPS += [open_connections, wrong_port, locked_id, locked_node]
STEPS += [remove_all, stock_mesh, trust_both_roots, switch_proxies, remove_old_ca, volume_replaced_with_shared_keys, way_back]
STEPS += [remove_all, socket_mesh, socket_without_native_sidecar, socket_rotation]


def main() -> None:
    start = time.monotonic()
    by_name = {step.__name__: step for step in STEPS}
    for step in [by_name[name] for name in sys.argv[1:]] or STEPS:
        print(f"-- {step.__name__} ({time.monotonic() - start:.0f} s)", flush=True)
        try:
            step()
        except Exception:
            print(kubectl("get pods -A --field-selector spec.nodeName=node1"))
            for namespace, container in {"chancery": "server", "istio-system": "discovery", "prod": "istio-proxy"}.items():
                with suppress(Failed):
                    print(kubectl(f"-n {namespace} logs -l app.kubernetes.io/component!=agent -c {container} --prefix --ignore-errors --tail 5"))
            raise
    if not sys.argv[1:]:
        # tests/interop/guides/istio.py runs these.
        unused = UNUSED - {block("chancery entry create"), block("would pass"), block("default_bundle_name")}
        assert not unused, "no step runs these blocks of the guide:\n" + "\n".join(unused)


if __name__ == "__main__":
    main()

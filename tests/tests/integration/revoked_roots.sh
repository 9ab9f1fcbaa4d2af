# shellcheck shell=bash
# The scenarios of revoked_roots.rs. Server 1 is the parent, and server 2 the department's first.
# shellcheck disable=SC2119 # The flags of first are optional.
set -u
# shellcheck source=tests/tests/integration/scenario.sh
. "$(dirname "$0")/scenario.sh"

department() {
    at 1 invite department shop -sharedTrustDomain "$@" | set_up 2 join
    start 2
    host 2 till /shop
}
forge() { mkdir forged; at "$1" x509 mint -spiffeID "$S/bank/ledger" -write forged; }
verify_forged() { openssl verify -CAfile "$1" -untrusted forged/svid.pem forged/svid.pem; }
fetch() { chancery-agent api fetch x509 -socketPath till/public/api.sock -write till; }
workload_refuses_forged() { fetch && refuses 'unable to get local issuer' verify_forged till/bundle.0.pem; }
server_refuses_forged() { at "$1" bundle show >bundle.pem && refuses 'unable to get local issuer' verify_forged bundle.pem; }
workload_is_accepted() { fetch && openssl verify -CAfile <(at 1 bundle show) -untrusted till/svid.0.pem till/svid.0.pem; }
enrolment_of() { sed -n 's/^enrolment_file = "\(.*\)"/\1/p' "$1/chancery.toml"; }

stopped_server() {
    first
    department -count 3
    at 2 invite server -count 2 >servers
    for n in 3 4; do set_up "$n" join <servers; start "$n"; done
    eventually has_voters 2
    forge 1
    stop 4
    prints 'old keys are revoked' at 1 rotate -compromised -kind x509 -force -wait 1s
    eventually workload_refuses_forged
    eventually workload_is_accepted
    eventually lacks authority_compromised at 1 cluster status -output json
    start 4
    eventually verifies 4 shop/web
}

suspended() {
    first
    department
    forge 1
    at 1 department suspend shop
    revoke_root
    eventually server_refuses_forged 2
    at 1 department resume shop
    eventually workload_is_accepted
    workload_refuses_forged
}

stopped_department() {
    first
    department
    forge 1
    stop 2
    prints 'have not confirmed that they dropped the stolen root: department shop' at 1 rotate -compromised -kind x509 -force -wait 1s
    stop 1; start 1
    eventually refuses 'may still trust it: department shop' at 1 cluster status -check
    start 2
    eventually server_refuses_forged 2
    eventually workload_refuses_forged
    eventually workload_is_accepted
    eventually lacks authority_compromised at 1 cluster status -output json
}

# A copy of the parent's disk from before the revocation answers at the parent's address.
stolen_parent() {
    first
    department -count 2
    forge 1
    stop 1; cp -a 1 stolen; start 1
    revoke_root
    eventually workload_refuses_forged
    at 2 invite server | set_up 3 join
    stop 1; rm -r 1; mv stolen 1; start 1
    # Kubernetes writes a Secret again at each start of a pod.
    stop 2; touch "$(enrolment_of 2)"; rm 2.log; launch 2
    launch 3
    for n in 2 3; do
        eventually grep "retrying error=this node does not trust the certificates of the parent's servers" "$n.log"
        server_refuses_forged "$n"
    done
    if grep 'authenticated to the parent' 3.log; then return 1; fi
    workload_refuses_forged
}

moved_parent() {
    first
    department -count 2
    at 2 invite server | set_up 3 join
    revoke_root
    eventually workload_is_accepted
    sed -i "s/127.0.0.1:$((PORT + 3))/127.0.0.1:$PORT/" "$(enrolment_of 3)"
    grep -q ":$PORT\"" "$(enrolment_of 3)"
    start 3
    eventually verifies 3 shop/web
}

"$1"

# shellcheck shell=bash
# The scenarios of lost_servers.rs.
# shellcheck disable=SC2119 # The flags of first are optional.
set -u
# shellcheck source=tests/tests/integration/scenario.sh
. "$(dirname "$0")/scenario.sh"

learned_address() {
    echo 'node_attestors.x509pop.mode = "spiffe"' >>extra
    first
    mkdir web
    at 1 x509 mint -spiffeID "$S/spire-exchange/web" -write web
    cat >web/agent.toml <<TOML
trust_domain = "example.org"
servers = ["127.0.0.1:$((PORT + 3))"]
trust_bundle_path = "$PWD/web/bundle.pem"
data_dir = "$PWD/web/data"
socket_path = "$PWD/web/public/api.sock"
keys = "memory"
node_attestor.x509pop = { private_key_path = "$PWD/web/key.pem", certificate_path = "$PWD/web/svid.pem" }
TOML
    run_agent web
    eventually grep ":$((PORT + 3))" web/data/agent.json
    stop web
    sed -i "s/:$((PORT + 3))/:$PORT/" web/agent.toml
    run_agent web
    eventually chancery-agent healthcheck -socketPath web/public/api.sock
}

department() {
    first
    at 1 invite department shop -sharedTrustDomain -count 1 | set_up 2 join
    start 2
    host 2 till /shop
    mkdir backups
    chancery backup full -config 2/chancery.toml -directory backups
    eventually prints '"health"' at 1 cluster children -output json
    stop 2
    rm -r 2
    # The successor must first report after the last record of the lost cluster.
    eventually prints '"health": ?"unknown"' at 1 cluster children -output json

    prints 'chancery invite department shop' set_up 2 init -restore backups/*.age -recoveryKeyFile 2.recovery-key -acceptIncompleteLog
    rm 2.recovery-key
    launch 2
    eventually refuses upstream_failing at 2 status -check
    at 1 invite department shop | chancery join -dir 2
    at 2 agent allow-returns
    at 2 entry create -parentID "$S/shop/till" -spiffeID "$S/shop/later" -selector "unix:uid:$UID"
    eventually prints shop/later chancery-agent api fetch x509 -socketPath till/public/api.sock
    is_well 2
    is_well 1
    # The lost cluster will never confirm a lock.
    eventually lacks shop at 1 lock -unknown -spiffeID "$S/stolen" -reason test
}

lose() { kill -9 "${PID[$1]}"; stop "$1"; rm -r "$1"; }
host_with_lasting_key() { host 1 web '' && eventually test -e web/chancery-agent.data/agent.lasting-key; }
has_dropped_old_root() { chancery-agent api fetch x509 -socketPath web/public/api.sock -write web && [ "$(grep -c BEGIN web/bundle.0.pem)" = 1 ]; }
brings_host_back() { # a backup
    set_up 1 init -restore "$1" -recoveryKeyFile 1.recovery-key -acceptIncompleteLog
    start 1
    at 1 agent allow-returns
    eventually is_signed_for web
}

replaced_server() {
    mkdir clock backups copied
    export CHANCERY_FAULT_CLOCK_DIR=$PWD/clock
    skip_to() { echo $(($1 * 1000)) >clock/next && mv clock/next clock/skipped; }
    skip_to 0
    first; two_more
    host_with_lasting_key
    # Only the server that is lost has written a backup.
    eventually chancery backup full -config 3/chancery.toml -directory backups
    for n in 1 2; do eventually test -e "$n/chancery.data/full-backup/in-use"; done
    lose 3
    eventually at 1 invite server -replaces 3
    grep chancery-invite last | set_up 4 join
    start 4

    eventually prints 'Rotation.*stays until there is a new backup' at 1 status
    grep 'node 3 was removed' out
    eventually refuses 'rotation_waiting' at 1 status -check
    at 1 status -output json | grep -oE '"cause": ?"[^"]*stays until there is a new backup[^"]*' >cause
    fails grep 'was removed' cause

    chancery backup full -config 1/chancery.toml -directory copied
    eventually prints 'Rotation.*so that you can copy the newest backup.*-force' at 1 status
    eventually lacks rotation_waiting at 1 status
    grep 'node 3 was removed' out
    skip_to 800
    eventually lacks 'node 3 was removed' at 1 status
    eventually prints 'so that you can copy' at 1 status
    roots 1 2

    skip_to $((26 * 3600))
    eventually roots 1 1
    eventually has_dropped_old_root
    for n in 1 2 4; do lose "$n"; done
    brings_host_back copied/*.age
}

retired_root() {
    echo "backup.directory = '$PWD/backups'" >>extra
    first
    host_with_lasting_key
    eventually prints 'Last backup.*complete' at 1 status
    prints 'warning: x509: .*copy a new one off the servers' at 1 rotate -retire -kind x509
    lose 1
    has_dropped_old_root
    brings_host_back "$(find backups -name '*.age' | sort | tail -n 1)"
}

stolen_root() {
    first
    mkdir backups
    chancery backup full -config 1/chancery.toml -directory backups
    eventually prints 'Last backup.*complete' at 1 status
    prints 'x509: done; the old keys are revoked' at 1 rotate -compromised
    grep 'warning: x509: .*copy a new one off the servers' out
}

"$1"

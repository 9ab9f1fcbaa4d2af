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

"$1"

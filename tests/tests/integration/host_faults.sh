# shellcheck shell=bash
# The scenarios of host_faults.rs.
# shellcheck disable=SC2119 # The flags of first are optional.
set -u
# shellcheck source=tests/tests/integration/scenario.sh
. "$(dirname "$0")/scenario.sh"

DATA=web-1/chancery-agent.data
# For scenarios that wait for renewals. Half of the lifetime must suffice for a renewal or a restart on a busy machine.
RENEWED_OFTEN='issuance.agent_ttl = "12s"'
ask() { chancery-agent "$@" -socketPath web-1/public/api.sock; }
# A new audience needs a signature of the server.
works() { ask api fetch jwt -audience "a$RANDOM"; }
count() { grep -c -- "$1" "$2.log" || true; }
has_logged() { [ "$(count "${@:2}")" -ge "$1" ]; }
logs_more() { eventually has_logged $(($(count "${@:2}") + $1)) "${@:2}"; } # how often, the text, the machine
has_exited() { ! kill -0 "${PID[$1]}"; }
# A folder in place of the temporary file makes each write of the state fail.
fill() { eventually mkdir "$1/agent.json.part"; }
empty() { rmdir "$1/agent.json.part"; }
restore() {
    stop 1
    mv 1/chancery.data "before-$1"
    chancery backup restore -config 1/chancery.toml -file "$1" -acceptIncompleteLog
    start 1
}

full_disk() {
    echo "$RENEWED_OFTEN" >>extra
    first
    host 1 web-1 ''
    fill "$DATA"
    logs_more 2 'rotated agent SVID' web-1
    prints state_not_saved ask healthcheck
    stop web-1
    run_agent web-1
    eventually works

    # A copy of the disk stops working when the host can save a new key.
    cp -r "$DATA" snapshot
    empty "$DATA"
    eventually lacks "$(grep '"key"' snapshot/agent.json | sed 's/+/./g')" cat "$DATA/agent.json"
    logs_more 1 'rotated agent SVID' web-1
    stop web-1
    cp snapshot/agent.json "$DATA"
    run_agent web-1
    eventually grep -E 'not its last SVID|removing SVID' web-1.log
    refuses 'agent is unhealthy' ask healthcheck
}

expires_before_an_answer() {
    echo "$RENEWED_OFTEN" >>extra
    first
    host 1 web-1 ''
    stop web-1; stop 1
    run_agent web-1
    logs_more 2 'returning with the last SVID' web-1
    start 1
    eventually works
}

interrupted_attestation() {
    first
    at 1 invite host web-1 >invitation
    chancery-agent join -dir web-1 <invitation
    # As if `join` had crashed after it used the invitation.
    rm web-1/agent.toml web-1/*.join-token
    chancery-agent join -dir web-1 <invitation
    mkdir -p "$DATA"
    fill "$DATA"
    refuses agent.json timeout 60 chancery-agent run -config web-1/agent.toml
    prints '^1 attested' at 1 agent count
    empty "$DATA"
    run_agent web-1
    eventually ask healthcheck
    [ ! -e "$DATA/agent.token-key" ]
}

wrong_backup() {
    first
    at 1 backup save -file wrong
    host 1 web-1 ''
    at 1 backup save -file right
    restore wrong
    eventually has_exited web-1
    restore right
    run_agent web-1
    eventually works
    [ ! -e "$DATA/agent.refused.json" ]

    at 1 agent allow-returns
    at 1 agent evict -spiffeID "$(grep -o "${S}[^\"]*" "$DATA/agent.json")"
    eventually has_exited web-1
    : >web-1.log
    run_agent web-1
    eventually grep 'refuses this agent.*it was evicted' web-1.log
    refuses 'agent is unhealthy' ask healthcheck
    [ ! -e "$DATA/agent.json" ]
}

started_while_locked() {
    echo 'issuance.agent_ttl = "6s"' >>extra
    first
    host 1 web-1 ''
    stop web-1
    at 1 lock -host web-1 -reason lost
    # shellcheck disable=SC2317 # eventually calls it.
    has_expired() { [ "$(date +%s)" -gt "$(grep expires_at "$DATA/agent.json" | tr -dc 0-9)" ]; }
    eventually has_expired
    run_agent web-1
    eventually grep 'is locked' web-1.log
    at 1 unlock -host web-1
    eventually works
}

clock_set_back() {
    mkdir clock
    export CHANCERY_FAULT_CLOCK_DIR=$PWD/clock
    first
    host 1 web-1 ''
    # 100 s pass, so that the agent's own SVID is older than the step.
    stop web-1
    echo 100000 >clock/all
    run_agent web-1
    eventually works
    echo 40000 >"clock/${PID[web-1]}"
    works
    eventually prints host_clock_wrong ask healthcheck
}

is_valid_now() {
    chancery-agent api fetch x509 -socketPath web-1/public/api.sock -write web-1 &&
        openssl verify -attime $(($(date +%s) + $(cat clock/skipped) / 1000)) -CAfile web-1/bundle.0.pem web-1/svid.0.pem
}

server_ahead_and_back() {
    mkdir clock
    export CHANCERY_FAULT_CLOCK_DIR=$PWD/clock
    first
    host 1 web-1 ''
    echo 1200000 >"clock/${PID[1]}"
    # 31 minutes pass, so the agent and its workload get SVIDs from the wrong date.
    echo 1860000 >clock/skipped
    eventually refuses 'not valid yet' is_valid_now
    rm "clock/${PID[1]}"
    echo 1920000 >clock/skipped
    eventually is_valid_now
}

quiet_renewal() {
    printf '%s\n' "$RENEWED_OFTEN" 'node_attestors.x509pop.mode = "spiffe"' >>extra
    first
    mkdir web-1
    at 1 x509 mint -spiffeID "$S/spire-exchange/web-1" -write web-1
    cat >web-1/agent.toml <<TOML
trust_domain = "example.org"
servers = ["127.0.0.1:$((PORT + 3))"]
trust_bundle_path = "$PWD/web-1/bundle.pem"
data_dir = "$PWD/$DATA"
socket_path = "$PWD/web-1/public/api.sock"
node_attestor.x509pop = { private_key_path = "$PWD/web-1/key.pem", certificate_path = "$PWD/web-1/svid.pem" }
TOML
    run_agent web-1
    logs_more 3 'Successfully reattested' web-1
    lacks 'WARN|ERROR' cat web-1.log
}

full_disk_of_a_department() {
    cp extra defaults
    echo "$RENEWED_OFTEN" >>extra
    first
    cp defaults extra
    at 1 department create shop
    at 1 invite department shop -sharedTrustDomain | set_up 2 join
    start 2
    eventually verifies 2 shop/web
    fill 2/chancery.data/upstream
    logs_more 3 'Renewing agent SVID' 1
    stop 2
    empty 2/chancery.data/upstream
    start 2
    at 1 department update shop -dnsSuffix back.test
    eventually prints back.test at 2 department show shop
    prints '^1 attested' at 1 agent count
}

"$1"

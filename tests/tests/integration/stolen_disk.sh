# shellcheck shell=bash
# The incident runbooks, while copies of the victim's disk try every way back. OpenSSL judges what they hold.
# shellcheck disable=SC2119 # The flags of first are optional.
set -u
# shellcheck source=tests/tests/integration/incident_steps.sh
. "$(dirname "$0")/incident_steps.sh"

agent_ids() { at 1 agent list | grep -o "$S/spire/agent/[^ ]*" | sort; }
is_untrusted() { refuses 'unable to get local issuer' accepted "$1"; }
# Copies the folder of a machine, and changes the paths in its configuration.
copy_disk() { rm -rf "$2"; cp -a "$1" "$2"; sed -i "s|$PWD/$1/|$PWD/$2/|g" "$2"/*.toml; }
new_key() { openssl genpkey -algorithm ec -pkeyopt ec_paramgen_curve:P-256 -out "$1"; }

with_x509pop() {
    new_key hosts.key
    openssl req -x509 -key hosts.key -out hosts.pem -subj /CN=hosts -days 2
    echo "node_attestors.x509pop.ca_bundle_path = '$PWD/hosts.pem'" >>extra
}
certify() {
    openssl req -x509 -key "$1/host.key" -out "$1/host.pem" -subj /CN=db -days 1 -CA hosts.pem -CAkey hosts.key \
        -addext basicConstraints=CA:FALSE -addext keyUsage=digitalSignature
}
register_db() { at 1 entry create -node -spiffeID "$S/db" -selector x509pop:subject:cn:db; register 1 db web; }
x509pop_host() {
    mkdir "$1"
    new_key "$1/host.key"
    certify "$1"
    at 1 bundle show >"$1/bundle.pem"
    cat >"$1/agent.toml" <<TOML
trust_domain = "example.org"
servers = ["127.0.0.1:$((PORT + 3))"]
trust_bundle_path = "$PWD/$1/bundle.pem"
data_dir = "$PWD/$1/data"
socket_path = "$PWD/$1/public/api.sock"
node_attestor.x509pop = { private_key_path = "$PWD/$1/host.key", certificate_path = "$PWD/$1/host.pem" }
TOML
    run_agent "$1"
    eventually is_served "$1"
}
invited_host() { chancery-agent join -dir "$1" && run_agent "$1" && eventually is_served "$1"; }
is_served() { agent_api "$1" fetch x509 -timeout 1s -write "$1" && accepted "$1/svid.0.pem"; }
# An agent that was refused at its start is not ready, or has exited. One that already ran has dropped its SVIDs.
is_not_served() { refuses 'no agent serves|no identity issued|no response from the agent|transport error' agent_api "$1" fetch x509 -timeout 1s; }
has_answer() { grep -E 'locked|banned|evicted|already been used' "$1.log" || is_served "$1"; }
is_rekeyed() { refuses 'was rekeyed' administers "$1"; }
# OpenSSL goes on without the server's new root, so it is the server that refuses.
fails_handshake() {
    refuses 'alert unknown ca' timeout 60 openssl s_client -quiet -alpn h2 -connect "127.0.0.1:$((PORT + 3))" \
        -cert "$1/svid.pem" -cert_chain "$1/svid.pem" -key "$1/svid.key" </dev/null
}

COPIES=(web-copy web-wiped db-copy db-wiped db-renewed)
# Starts fresh copies, which know the current bundle. They keep trying during the next step.
hosts_stay_out() { # the check for the stolen SVIDs of administrators
    local copy
    for copy in "${COPIES[@]}"; do
        [ -z "${PID[$copy]:-}" ] || { is_not_served "$copy"; stop "$copy"; }
        copy_disk "${copy%-*}-1" "$copy"
        at 1 bundle show >"$copy/bundle.pem"
        [[ $copy = *-copy ]] || rm -r "$(dirname "$copy"/*/agent.json)"
        [[ $copy != *-renewed ]] || certify "$copy"
        : >"$copy.log"
        run_agent "$copy"
    done
    refuses "${REFUSAL:-lock}" chancery-agent join -dir web-again <web-1/user-data
    for copy in "${COPIES[@]}"; do eventually has_answer "$copy"; is_not_served "$copy"; done
    for copy in web-1 db-1; do "$1" "$copy/deploy"; done
    [ -z "$(agent_ids | comm -13 known -)" ]
}

hosts() {
    echo 'ratelimit.attestation = false' >>extra
    with_x509pop; first; register_db
    at 1 invite host workers -count 9 >user-data
    register 1 workers web
    for group in workers db; do register 1 "$group" deploy -admin; done
    invited_host web-1 <user-data
    cp user-data web-1
    x509pop_host db-1
    victims=$(agent_ids)
    invited_host web-2 <user-data
    x509pop_host db-2
    agent_ids >known
    for name in web-1 db-1; do copy_svid "$name" "$S/deploy" "$name/deploy"; administers "$name/deploy"; crash "$name"; done

    for id in $victims; do follow a-stolen-host 'A host' "s|web-1|$id|"; done >printed
    hosts_stay_out is_rekeyed
    grep "Other hosts.*@$(grep -vF "$victims" known | sed -nE 's/.*enrolled-(.{8}).*/\1/p')" printed
    grep 'Withdraw it at its CA' printed
    eventually prints origin_closed at 1 cluster status
    for name in web-1 db-1; do accepted "$name/svid.0.pem"; done

    follow a-stolen-ca-key
    # The rotation has ended the invitation.
    REFUSAL='was revoked'
    for name in web-1 db-1; do is_untrusted "$name/svid.0.pem"; is_untrusted "$name/deploy/svid.pem"; done
    hosts_stay_out fails_handshake
    for id in $victims; do at 1 agent evict -spiffeID "$id"; done
    stop 1; start 1
    hosts_stay_out fails_handshake
    for name in web-2 db-2; do eventually is_served "$name"; done
    invited_host web-3 < <(at 1 invite host workers)

    # Only the locks have kept the copies out.
    for id in $victims; do follow a-stolen-host 'A false alarm' "s|web-1|$id|"; done
    refuses "$REFUSAL" chancery-agent join -dir web-again <web-1/user-data
    eventually is_served db-renewed
}

# Signs a certificate and a token with the keys of a department's server.
sign_at() { # the server, a folder
    mkdir -p "$2"
    at "$1" x509 mint -spiffeID "$S/shop/till" -write "$2" && at "$1" jwt mint -spiffeID "$S/shop/till" -audience db >"$2/token"
}
is_trusted_signer() { sign_at "$1" "$2" && accepted "$2/svid.pem" && validate web-1 "$(<"$2/token")"; }

# With its state, the server only asks whether it is still locked. Without it, it tries the enrolment's tokens.
refusals() {
    case $1 in
    kept) grep -c 'identity at the parent.*the upstream CA refused' 2.log ;;
    wiped) grep -c 'admits no new hosts\|join token does not exist' 1.log ;;
    esac || true
}
has_more_refusals() { [ "$(refusals "$1")" -gt "$2" ]; }
# Starts the stolen server with its state, and then with only the enrolment file and the current bundle. It keeps trying during the next step.
server_stays_out() {
    local state before
    for state in kept wiped; do
        [ -z "${PID[2]:-}" ] || crash 2
        rm -r 2
        cp -a disk 2
        [ "$state" = kept ] || rm -r 2/chancery.data/upstream
        sed -i "s|-----BEGIN[^\"]*|$(at 1 bundle show | awk '{ printf "%s\\\\n", $0 }')|" 2/chancery.enrolment
        before=$(refusals "$state")
        launch 2
        eventually has_more_refusals "$state" "$before"
        agent_ids | diff known -
    done
}

department_server() {
    echo 'ratelimit.attestation = false' >>extra
    first
    at 1 invite department shop -sharedTrustDomain -count 5 | set_up 2 join
    start 2
    at 2 invite server -count 2 >servers
    for n in 3 4; do set_up "$n" join <servers; start "$n"; done
    eventually has_voters 2
    host 1 web-1 ''
    eventually prints '^4 attested' at 1 agent count
    agent_ids >known
    eventually is_trusted_signer 2 stolen
    eventually validate web-1 "$(<stolen/token)"
    stop 2
    cp -a 2 disk

    section="A department's server"
    # Both other servers have joined through the stolen one, so the rotation waits until both are confirmed.
    refuses confirmServer follow a-stolen-host "$section" 's|shop/3|shop/1 -confirmServer 2|'
    eventually lacks '^1 ' at 3 cluster members
    # The thief makes a cluster of the one server, so that it can ask the parent for a new CA.
    rm -r 2; mv disk 2
    refuses 'still runs with a quorum' chancery cluster recover -config 2/chancery.toml -yes
    chancery cluster recover -config 2/chancery.toml -yes -stolenCluster "$(grep -oP -- '-stolenCluster \K[0-9a-f-]+' out)"
    cp -a 2 disk
    server_stays_out
    accepted stolen/svid.pem

    follow a-stolen-host "$section" 's|shop/3|shop/1 -confirmServer 2 -confirmServer 3 -force -wait 1s|'
    is_untrusted stolen/svid.pem
    eventually refuses 'key' validate web-1 "$(<stolen/token)"
    server_stays_out
    refuses 'unable to get local issuer' is_trusted_signer 2 later
    for n in 3 4; do eventually is_trusted_signer "$n" honest; done
}

# One agent runs while its SVID expires, and the other starts afterwards.
false_alarm() {
    echo 'issuance.agent_ttl = "6s"' >>extra
    with_x509pop; first; register_db
    x509pop_host running
    x509pop_host off
    stop off
    for id in $(agent_ids); do at 1 lock -host "$id" -reason lost; done
    at 1 x509 mint -spiffeID "$S/timer" -ttl 7s -write .
    eventually refuses expired accepted svid.pem
    run_agent off
    for name in running off; do eventually has_answer "$name"; is_not_served "$name"; done
    for id in $(agent_ids); do follow a-stolen-host 'A false alarm' "s|web-1|$id|"; done
    for name in running off; do kill -0 "${PID[$name]}"; eventually is_served "$name"; done
}

"$1"

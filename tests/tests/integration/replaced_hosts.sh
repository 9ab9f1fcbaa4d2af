# shellcheck shell=bash
# The scenarios of replaced_hosts.rs.
# shellcheck disable=SC2119 # The flags of first are optional.
set -u
# shellcheck source=tests/tests/integration/scenario.sh
. "$(dirname "$0")/scenario.sh"

hosts() { prints "^$1 attested" at 1 agent count; }
entry() { at 1 entry create -parentID "$S/$1" -spiffeID "$S/$2" -selector "unix:uid:$UID"; }
token_host() { # the server, a folder, the name, perhaps a token
    mkdir "$2"
    at "$1" bundle show >"$2/bundle.pem"
    echo "${4:-$(at "$1" token generate -spiffeID "$S/$3" | awk '{ print $2 }')}" >"$2/token"
    cat >"$2/agent.toml" <<TOML
trust_domain = "example.org"
servers = ["127.0.0.1:$((PORT + 3 * $1))"]
trust_bundle_path = "$PWD/$2/bundle.pem"
data_dir = "$PWD/$2/data"
socket_path = "$PWD/$2/public/api.sock"
join_token_file = "$PWD/$2/token"
TOML
    run_agent "$2"
}
export CHANCERY_FAULT_MACHINE_ID=00000000000000000000000000000001
# Runs a command on a machine with another ID.
ON_CLONE=(env CHANCERY_FAULT_MACHINE_ID=00000000000000000000000000000002)

replace() {
    first
    host 1 db ''
    at 1 invite host db | chancery-agent join -dir db
    hosts 1
    prints 'warning: .*-replaces' at 1 invite host db
    at 1 invite host db >again
    refuses '-replaces' chancery-agent join -dir other -invitationFile again
    refuses 'host group' at 1 invite host db -count 2

    at 1 invite host db -replaces >leftover
    at 1 invite host db -replaces | chancery-agent join -dir new
    is_signed_for db
    run_agent new
    eventually is_signed_for new
    hosts 1
    eventually fails is_signed_for db
    refuses '-replaces' chancery-agent join -dir db -invitationFile again
    refuses '-replaces' chancery-agent join -dir third -invitationFile leftover
    is_well 1
}

locked_name() {
    first
    host 1 db ''
    at 1 invite host db >earlier
    at 1 lock -host db -reason test
    refuses 'locked.*-replaces' at 1 invite host db
    refuses 'locked' at 1 token generate -spiffeID "$S/db"
    refuses invitation chancery-agent join -dir thief -invitationFile earlier
    at 1 agent evict -spiffeID db
    refuses 'locked.*-replaces' at 1 invite host db
    at 1 invite host db -replaces | chancery-agent join -dir new
    run_agent new
    eventually is_signed_for new
    fails is_signed_for db

    at 1 agent ban -spiffeID db
    refuses 'banned.*-replaces' at 1 invite host db
}

locked_machine() {
    first
    host 1 db ''
    stop db
    again() { at 1 invite host db -replaces >line && chancery-agent join -dir db <line; }
    at 1 lock -host db -reason test
    refuses 'Reinstall.*unlock -host' again
    # Without its SVID, it is still the same machine.
    mv db/chancery-agent.data/agent.json .
    refuses 'unlock -host' again
    mv agent.json db/chancery-agent.data
    at 1 agent evict -spiffeID db
    refuses 'unlock -host' again
    hosts 0

    chancery-agent set-aside -dir db -yes
    again
    run_agent db
    eventually is_signed_for db
    at 1 agent ban -spiffeID db
    stop db
    refuses 'agent evict' again
}

foreign_entries() {
    first
    at 1 department create pay
    mkdir pay
    host 1 pay/h ''
    at 1 invite admin eddy -role editor -department pay | as eddy login -invitation
    at 1 invite admin ella -role editor -all | as ella login -invitation
    at 1 invite admin rita -role responder -department pay | as rita login -invitation
    for person in eddy ella; do
        refuses 'depend on this host' as "$person" host remove pay/h -yes
        refuses 'depend on this host' as "$person" host group pay/h
        for verb in evict ban; do refuses 'depend on this host' as "$person" agent "$verb" -spiffeID pay/h; done
    done
    refuses 'depend on this host' as rita agent evict -spiffeID pay/h
    is_signed_for pay/h
    as rita agent ban -spiffeID pay/h

    at 1 entry delete -entryID "$(at 1 entry show -spiffeID "$S/web" | awk '/^Entry ID/ { print $4 }')"
    as eddy host group pay/h
    as eddy agent evict -spiffeID pay/h
    hosts 0
}

groups() {
    first
    entry pool web
    at 1 invite host pool -count 2 >line
    for dir in a b; do chancery-agent join -dir "$dir" <line >"$dir.joined"; run_agent "$dir"; done
    for dir in a b; do eventually is_signed_for "$dir"; done
    at 1 lock -host "$(grep -oE 'pool@[0-9a-f]{8}' a.joined)" -reason test
    at 1 invite host pool | chancery-agent join -dir c
    run_agent c
    eventually is_signed_for c
    is_signed_for b

    # The entry stays while another member can use it.
    lacks 'entries' at 1 host remove "$(grep -oE 'pool@[0-9a-f]{8}' b.joined)" -yes
    is_signed_for c

    entry spire-style api
    for dir in d e; do token_host 1 "$dir" spire-style; done
    for dir in d e; do eventually is_signed_for "$dir"; done
    lacks hosts_share_name at 1 cluster status

    # Earlier releases left aliases like these, without a group. A new leader searches for them.
    for dir in f g; do
        token=$(at 1 token generate | awk '/^Token/ { print $2 }')
        id=$S/spire/agent/join_token/$token
        token_host 1 "$dir" '' "$token"
        eventually at 1 agent show -spiffeID "$id"
        at 1 entry create -parentID "$id" -spiffeID "$S/twin" -selector "spiffe_id:$id"
    done
    stop 1; start 1
    eventually prints 'hosts_share_name' at 1 cluster status -output json
    at 1 host group twin
    eventually lacks hosts_share_name at 1 cluster status -output json
}

remove() {
    first
    host 1 db ''
    host 1 other ''
    entry web web/child
    entry db ledger
    entry ledger ledger/child
    at 1 invite host db >open
    prints '^Hosts +: 2$' at 1 status
    grep -qE '^Entries +: 5$' out
    [ "$(at 1 entry list | grep -c "$S/\|/web\|/ledger")" = 5 ]

    refuses 'ledger/child' at 1 host remove db
    grep -q -- -yes out
    lacks 'web/child' at 1 host remove db -dryRun
    hosts 2
    prints 'invitations \(1\)' at 1 host remove db -yes
    hosts 1
    eventually fails is_signed_for db
    refuses invitation chancery-agent join -dir late -invitationFile open
    lacks ledger at 1 entry show
    prints '^Entries +: 2$' at 1 status
    is_signed_for other
    refuses 'not found' at 1 host remove db -yes
    host 1 db ''
}

unused_tokens() {
    first
    at 1 department create shop
    token=$(at 1 token generate -spiffeID "$S/db" | awk '{ print $2 }')
    at 1 cluster token >node-token
    at 1 department enrol shop -sharedTrustDomain -write enrolment.json
    for list in 'entry show' 'entry list' 'invite list' 'host list' 'audit search'; do
        # shellcheck disable=SC2086
        lacks "$token" at 1 $list
    done
    at 1 invite list >open
    for kind in join-token node-token enrolment; do grep -q "$kind" open; done
    token_host 1 db db "$token"
    eventually prints "join_token/$token" at 1 entry show
}

clone() {
    first
    host 1 db ''
    stop db
    cp -a db copy
    sed -i "s|$PWD/db/|$PWD/copy/|" copy/agent.toml
    run_agent db
    refuses 'is a clone' "${ON_CLONE[@]}" timeout 60 chancery-agent run -config copy/agent.toml
    at 1 invite host db 2>/dev/null | refuses -replaces "${ON_CLONE[@]}" chancery-agent join -dir copy
    entry second api
    at 1 invite host second | "${ON_CLONE[@]}" chancery-agent join -dir copy
    "${ON_CLONE[@]}" chancery-agent run -config copy/agent.toml >>copy.log 2>&1 &
    PID[copy]=$!
    eventually is_signed_for copy
    lacks "$S/web" chancery-agent api fetch x509 -socketPath copy/public/api.sock
    eventually is_signed_for db
    hosts 2
}

"$1"

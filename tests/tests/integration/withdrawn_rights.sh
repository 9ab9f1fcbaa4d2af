# shellcheck shell=bash
# The scenarios of withdrawn_rights.rs.
# shellcheck disable=SC2119 # The flags of first are optional.
# shellcheck disable=SC2094,SC2119 # Output is stored under its name, and `first` needs no flags.
set -u
# shellcheck source=tests/tests/integration/scenario.sh
. "$(dirname "$0")/scenario.sh"

as_workload() { chancery "${@:2}" -server "127.0.0.1:$((PORT + 3))" -workloadSocket "$1/public/api.sock"; } # the host
id_of() { at 1 invite list | awk -v kind="$1" '$2 == kind { print $1 }'; }
restore() {
    stop 1
    chancery cluster rejoin -config 1/chancery.toml -yes
    chancery backup restore -config 1/chancery.toml -file backup "$@" 2>undone
    start 1
}
with_x509pop() { echo 'node_attestors.x509pop.mode = "spiffe"' >>extra; }
# Configures an agent that attests with an SVID.
exchanging() {
    mkdir -p "$1"
    at 1 x509 mint -spiffeID "$S/spire-exchange/$1" -write "$1"
    cat >"$1/agent.toml" <<TOML
trust_domain = "example.org"
servers = ["127.0.0.1:$((PORT + 3))"]
trust_bundle_path = "$PWD/$1/bundle.pem"
data_dir = "$PWD/$1/data"
socket_path = "$PWD/$1/public/api.sock"
node_attestor.x509pop = { private_key_path = "$PWD/$1/key.pem", certificate_path = "$PWD/$1/svid.pem" }
TOML
}
cannot_attest() { refuses "$2" timeout 30 chancery-agent run -config "$1/agent.toml"; } # the host, the error

invitations_of_a_thief() {
    first
    host 1 web-1 ''
    at 1 role bind administrator -spiffeID "$S/web" -all
    at 1 swarm create bots -minter "$S/web" -kind x509
    as_workload web-1 invite admin spare >for-thief
    as_workload web-1 swarm mint bots -task rogue -kind x509
    at 1 lock -host web-1 -reason stolen >effect
    refuses 'was revoked' as thief login -invitation <for-thief
    grep 'AI agents.*/swarm/bots/rogue' effect
}

invitation_of_a_group() {
    first
    at 1 invite host web -count 5 >for-web
    chancery-agent join -dir stolen <for-web
    run_agent stolen
    eventually prints /spire/agent/ at 1 agent list
    id=$(grep -o "$S/spire/agent/[^ ]*" out)
    chancery-agent join -dir honest <for-web
    run_agent honest
    eventually chancery-agent healthcheck -socketPath honest/public/api.sock
    at 1 lock -host "$id" -reason stolen
    at 1 agent evict -spiffeID "$id"
    refuses 'admits no new hosts' chancery-agent join -dir again <for-web
    prints origin_closed at 1 cluster status -output json
    at 1 entry create -parentID "$S/web" -spiffeID "$S/app" -selector "unix:uid:$UID"
    eventually chancery-agent api fetch x509 -socketPath honest/public/api.sock
    chancery-agent join -dir honest <for-web
    at 1 unlock -host "$id"
    chancery-agent join -dir again <for-web
}

removed_after_a_ban() {
    with_x509pop
    first
    at 1 invite host web -count 5 >for-web
    chancery-agent join -dir stolen <for-web >joined
    chancery-agent join -dir honest <for-web
    for name in stolen honest; do run_agent "$name"; done
    eventually prints '^2 attested' at 1 agent count
    name=$(grep -oE 'web@[0-9a-f]{8}' joined)
    at 1 agent ban -spiffeID "$name"
    prints 'invitations \(1\)' at 1 host remove "$name" -yes
    refuses invitation chancery-agent join -dir again <for-web
    prints '^1 attested' at 1 agent count

    id=$S/spire/agent/x509pop/db
    exchanging db; run_agent db
    eventually at 1 agent show "$id"
    stop db; rm -r db/data
    at 1 agent ban -spiffeID "$id"
    refuses 'could join again' at 1 host remove "$id" -yes
    at 1 lock -host "$id" -reason stolen
    lacks 'can join again' at 1 host remove "$id" -yes
    run_agent db
    eventually grep -q 'this host is locked' db.log
}

revoked_enrolment() {
    first
    at 1 invite department shop -sharedTrustDomain >for-shop
    id=$(id_of department)
    set_up 2 join <for-shop
    prints enrolment at 1 invite list
    at 1 invite revoke "$id" 2>warning
    prints 'no unused' at 1 invite list
    grep 'used already' warning
}

repeat_of_a_server() {
    first
    at 1 invite server >for-server
    set_up 2 join <for-server
    for n in 3 4; do mkdir "$n"; cp 2/chancery.join-id "$n"; done
    set_up 3 join <for-server
    start 2
    refuses 'used up' set_up 4 join <for-server
}

invited_people() {
    first
    for name in pay shop; do at 1 department create "$name"; done
    at 1 invite admin alice -department shop | as alice login -invitation
    at 1 invite admin dave -department pay | as dave login -invitation
    as dave invite admin alice -department pay -role auditor | prints 'as invited:pay/alice' as namesake login -invitation
    prints 'invited:pay/alice +auditor +pay' as dave role list
    lacks shop as dave role list
    refuses PermissionDenied as dave role unbind administrator -invited alice -department shop
    refuses 'invalid subject' as dave role bind viewer -invited alice -department pay
    for name in alice nobody; do refuses 'not in your departments' as dave lock -person "$name" -reason test -dryRun; done
    as namesake entry count
    as dave role unbind auditor -invited pay/alice -department pay
    refuses 'sign-in has ended' as namesake entry count
    lacks pay/alice at 1 role list

    # Guests and invitations end with the role of their inviter.
    as dave invite admin bob -department pay | as bob login -invitation
    as bob invite admin eve -department pay -role viewer | as eve login -invitation
    as bob invite host pay/late
    as eve entry count
    at 1 role unbind administrator -invited dave -department pay
    for name in bob eve; do fails as "$name" entry count; done
    lacks pay/late at 1 invite list
    as alice entry count
}

token_of_an_invitation() {
    first
    at 1 invite host web-1 >for-host
    id=$(id_of host)
    chancery-agent join -dir web-1 <for-host
    lacks "$(<web-1/chancery-agent.join-token)" at 1 entry show
    at 1 invite revoke "$id"
    prints 'no unused' at 1 invite list
}

token_in_limits() {
    first
    token=$(at 1 token generate | awk '/^Token/ { print $2 }')
    path=/spire/agent/join_token/$token
    at 1 department create pay -allowParent "$path" -agents "$path" -requireSelector "$path=unix:uid:5"
    at 1 entry create -node -spiffeID "$S/pay/group" -selector "spiffe_id:$S$path"
    at 1 entry create -parentID "$S/pay/group" -spiffeID "$S/pay/db" -selector unix:uid:5
    at 1 invite admin vera -role viewer -department pay | as vera login -invitation
    mkdir pay
    host 1 pay/till ''
    for words in 'department show pay' 'department list -o json' export 'explain -agent pay/till -selector unix:uid:5'; do
        read -ra words <<<"$words"
        lacks "$token" as vera "${words[@]}"
        grep join_token/unused out
    done
    prints "$token" at 1 department show pay
}

exchanged_svid() {
    with_x509pop; first
    exchanging db
    host 1 web-1 ''
    at 1 entry create -parentID "$S/web-1" -spiffeID "$S/spire-exchange/db" -selector "unix:uid:$UID"
    at 1 lock -spiffeID "$S/spire-exchange/db" -reason test
    cannot_attest db 'is locked'
    at 1 unlock -spiffeID "$S/spire-exchange/db"
    prints "Rekeyed $S/spire-exchange/db" at 1 lock -host web-1 -reason stolen
    cannot_attest db 'was rekeyed'
}

image_of_a_host() {
    echo 'issuance.agent_ttl = "6s"' >>extra
    with_x509pop; first
    host 1 web-1 ''
    stop web-1
    eventually prints '^web-1 .* ago .* ago' at 1 host list
    exchanging clone
    cp -r "$(dirname web-1/*/agent.json)" clone/data
    at 1 entry create -parentID "$S/spire/agent/x509pop/clone" -spiffeID "$S/own" -selector "unix:uid:$UID"
    run_agent clone
    eventually chancery-agent api fetch x509 -socketPath clone/public/api.sock
    grep "$S/own" last
}

undone_by_a_restore() {
    with_x509pop; first
    entry=(-entryID deploy -parentID "$S/ci" -spiffeID "$S/deploy" -selector unix:uid:5)
    at 1 entry create "${entry[@]}" -admin
    at 1 bundle show | at 1 bundle set -id spiffe://other.org
    at 1 federation create -trustDomain third.org -bundleEndpointProfile https_web -bundleEndpointURL "https://127.0.0.1:$PORT"
    at 1 swarm create bots -kind x509
    save_with_audit_key
    for name in banned locked; do
        exchanging "$name"; run_agent "$name"
        eventually at 1 agent show "$S/spire/agent/x509pop/$name"
        stop "$name"; rm -r "$name/data"
    done
    at 1 agent ban -spiffeID "$S/spire/agent/x509pop/banned"
    at 1 lock -host "$S/spire/agent/x509pop/locked" -reason stolen
    at 1 entry delete -entryID deploy
    at 1 entry create "${entry[@]}"
    at 1 bundle delete -id spiffe://other.org
    at 1 federation delete -id third.org
    at 1 swarm delete bots -yes
    restore
    cannot_attest banned banned
    run_agent locked
    eventually grep -q 'this host is locked' locked.log
    stop locked
    lacks 'chancery (lock|agent)' cat undone
    grep 'entry show deploy .*: admin$' undone
    restore -skipReplay
    prints 'Nothing is locked' at 1 lock list
    SPIRE_SERVER_PRIVATE_SOCKET="$PWD/1/admin.sock" prints 'Admin +: true' bash -e <(grep '^  chancery' undone)
    for name in banned locked; do cannot_attest "$name" banned; done
    lacks other.org at 1 bundle list
    lacks third.org at 1 federation list
    lacks bots at 1 swarm list
}

save_with_audit_key() {
    eventually prints chancery/ at 1 audit search -log checkpoints -output json
    at 1 backup save -file backup
}

replayed_in_order() {
    first
    host 1 web-1 ''
    for name in pay shop; do at 1 department create "$name"; done
    at 1 department suspend shop
    for name in lifted again; do at 1 lock -unknown -spiffeID "$S/$name" -reason test; done
    save_with_audit_key
    at 1 department resume shop
    at 1 department suspend pay
    for name in lifted again; do at 1 unlock -spiffeID "$S/$name"; done
    at 1 lock -unknown -spiffeID "$S/again" -reason second -for 1h
    at 1 rekey -spiffeID "$S/web"
    stop web-1
    # The lift must not revive the evicted agent.
    agent=$(at 1 agent list | grep -om1 "$S/spire/agent/[^ ]*")
    at 1 lock -host "$agent" -reason stolen
    at 1 agent evict -spiffeID "$agent"
    at 1 unlock -host "$agent"
    # A replayed lock ends later, because its duration begins again.
    list_locks() { at 1 lock list -output json | sed -E 's/"until":"[1-9][0-9]*"/timed/g'; }
    list_locks >locks
    restore
    diff locks <(list_locks)
    lacks "$agent" at 1 agent list
    refuses suspended at 1 x509 mint -spiffeID "$S/pay/api"
    at 1 x509 mint -spiffeID "$S/shop/api"
    lacks 'are undone' cat undone
    eventually prints 'restore_replayed.*suspended pay' at 1 audit search -log admin -output json

    # The backup has no key of the restored cluster, but this machine has.
    at 1 unlock -spiffeID "$S/again"
    at 1 lock -unknown -spiffeID "$S/newer" -reason test
    list_locks >locks
    restore
    diff locks <(list_locks)
}

revoked_root() {
    first -recoveryKeyFile key
    save_with_audit_key
    chancery backup full -config 1/chancery.toml -directory .
    stolen=$(at 1 bundle show | sed -n 2p)
    stop 1; cp -a 1/chancery.data survivor; start 1
    revoke_root
    stop 1; start 1
    at 1 audit archive archive
    has_new_root() { at "$1" x509 mint -spiffeID "$S/web" && roots "$1" 1 && ! at "$1" bundle show | grep -F "$stolen"; }

    restore -acceptNewRoots
    grep 'revoked authority' undone
    grep 'hosts will not trust.*trust_bundle_path' undone
    has_new_root 1

    # By configuration, from a node that has missed the rotation.
    stop 1; rm -r 1/chancery.data; mv survivor 1/chancery.data
    cluster=$(chancery backup inspect -file backup | awk '/^Cluster/ { print $3 }')
    printf '%s\n' '[recovery]' "cluster_id = '$cluster'" "node = '127.0.0.1:$((PORT + 4))'" "audit_archive = '$PWD/archive'" 'accept_new_roots = true' >>1/chancery.toml
    openssl rand -base64 32 >secret
    sed -i "s|^join_token_file.*|peers = ['127.0.0.1:$((PORT + 4))']\nsecret_file = '$PWD/secret'|" 1/chancery.toml
    start 1
    grep 'recovery.*revoked authority' 1.log
    has_new_root 1
    stop 1

    bare=(set_up 2 init -restore ./*.age -recoveryKeyFile key)
    prints 'Hosts will trust' "${bare[@]}" -acceptIncompleteLog -dryRun
    refuses 'has no audit log' "${bare[@]}" -auditArchive 1/chancery.keys
    refuses 'was revoked' "${bare[@]}" -auditArchive archive
    prints 'revoked authority' "${bare[@]}" -auditArchive archive -acceptNewRoots
    start 2
    has_new_root 2
    stop 2
    chancery cluster rejoin -config 2/chancery.toml -yes
    refuses 'an earlier restore applied' chancery backup restore -config 2/chancery.toml -file backup -acceptNewRoots
}

false_alarm() {
    first
    at 1 invite department shop -sharedTrustDomain | set_up 2 join
    start 2
    agent=$(at 1 agent list | grep -o 'spiffe://.*')
    at 1 lock -host "$agent" -reason test
    eventually grep -q 'host is locked' 2.log
    at 1 unlock -host "$agent"
    eventually at 2 localauthority x509 prepare
    prints '^1 ' at 1 agent count
    lacks origin_closed at 1 status
}

revoked_in_a_department() {
    first
    at 1 invite department shop -sharedTrustDomain | set_up 2 join
    start 2
    eventually prints chancery/ at 2 audit search -log checkpoints -output json
    at 2 backup save -file shop.backup
    stolen=$(at 1 bundle show | sed -n 2p)
    revoke_root
    distrusts() { at 2 bundle show >bundle && ! grep -F "$stolen" bundle; }
    eventually distrusts
    stop 2
    chancery cluster rejoin -config 2/chancery.toml -yes
    prints 'removed from the trust bundle' chancery backup restore -config 2/chancery.toml -file shop.backup
    at 1 invite department shop -sharedTrustDomain | set_up 2 join
    start 2
    distrusts
    eventually verifies 2 shop/api
}

rekey_after_a_restore() {
    first
    at 1 backup save -file backup
    at 1 x509 mint -spiffeID "$S/web" -ttl 10h
    restore
    until=$(at 1 rekey -spiffeID "$S/web" -dryRun | sed -n 's/^- Certificates .* until \([^ ]*\) .*/\1/p')
    [ "$(date -d "$until" +%s)" -gt "$(date -d '9 hours' +%s)" ]
}

"$1"

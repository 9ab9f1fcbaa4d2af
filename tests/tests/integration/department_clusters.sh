# shellcheck shell=bash
# The scenarios of department_clusters.rs.
# shellcheck disable=SC2119 # The flags of first are optional.
set -u
case $1 in *_cut_off) [ -n "${HAS_OWN_NETWORK:-}" ] || HAS_OWN_NETWORK=1 exec unshare --net bash "$0" "$@" ;; esac
# shellcheck source=tests/tests/integration/scenario.sh
. "$(dirname "$0")/scenario.sh"

cluster_id() { at "$1" cluster status | awk '/^Cluster/ && !seen++ { print $3 }'; }
# The parent is machine 1, and the department's first server machine 2.
shop() {
    first
    # Without spare tokens, further servers need a member that vouches for them.
    at 1 invite department shop -sharedTrustDomain -count 1 | set_up 2 join
    start 2
    host 2 till /shop
}
three_servers() {
    shop
    at 2 invite server -count 2 >servers
    for n in 3 4; do set_up "$n" join <servers; start "$n"; done
    eventually has_voters 2
    eventually prints '^3 attested' at 1 agent count
}
recover() { chancery cluster recover -config "$1/chancery.toml" -yes "${@:2}"; }
copy_disk() { # from this machine, to that one
    local from=$((PORT + 3 * $1)) to=$((PORT + 3 * $2))
    cp -a "$1" "$2"
    sed -i "s|$PWD/$1/|$PWD/$2/|; s/:$from/:$to/; s/:$((from + 1))/:$((to + 1))/; s/:$((from + 2))/:$((to + 2))/" "$2/chancery.toml"
}

second_cluster() {
    shop
    old=$(cluster_id 2)
    eventually prints "$old" at 1 cluster children
    at 1 invite department shop | refuses -replaces set_up 3 join
    at 1 invite department shop -replaces | set_up 3 join
    stop 2
    start 3
    verifies 3 shop/new
    lacks "$old" at 1 cluster children
    at 3 rotate -kind x509
    verifies 3 shop/new
    launch 2
    eventually refuses upstream_failing at 2 status -check
    is_well 1
}

has_attested_members() { [ "$(at 1 audit search -log admin -limit 0 -output json | grep -c '"attest_agent".*"member":{')" = "$1" ]; }
lost_server() {
    three_servers
    # The parent learns the node of each agent with its attestation, so a server can stop at any time.
    eventually has_attested_members 3
    refuses -force at 2 invite server -replaces 3
    stop 4
    stop 1
    eventually at 2 invite server -replaces 3
    grep chancery-invite last | set_up 5 join
    launch 5
    eventually prints '^4 +voter' at 2 cluster members
    eventually verifies_offline 5
    start 1
    eventually prints '^4 attested' at 1 agent count
    eventually prints ' removed ' at 1 host list
    [ "$(grep -c ' removed ' out)" = 1 ]
    at 2 rotate -kind x509
    verifies 5 shop/new
    is_well 2
}
verifies_offline() { mkdir -p svid && at "$1" x509 mint -spiffeID "$S/shop/offline" -write svid && openssl verify -CAfile till/bundle.0.pem -untrusted svid/svid.pem svid/svid.pem; }

recovery() {
    three_servers
    for n in 1 2 3 4; do stop "$n"; done
    recover 2
    launch 2
    eventually at 2 agent allow-returns
    eventually verifies_offline 2
    eventually is_signed_for till
    start 1
    at 2 invite server | set_up 5 join
    start 5
    at 2 rotate -kind x509
    verifies 5 shop/new
    is_well 1
}

suspended() {
    shop
    at 1 department suspend shop
    at 2 invite server | set_up 3 join
    launch 3
    eventually prints 'department resume' at 1 status
    prints '^1 attested' at 1 agent count
    at 1 department resume shop
    eventually prints '^2 attested' at 1 agent count
    eventually verifies 3 shop/new
}

recovered_copy() {
    shop
    stop 2
    copy_disk 2 3
    start 2
    refuses 'still runs with a quorum' recover 3
    recover 3 -stolenCluster "$(cluster_id 2)"
    launch 3
    eventually refuses department_cluster_contested at 1 status -check
    refuses . at 3 rotate -kind x509 -wait 5s
    at 1 lock -server shop/1 -reason test -dryRun
    refuses 'is retired, but' at 1 cluster retire-child "$(cluster_id 3)"
    stop 3
    at 2 rotate -kind x509
    is_well 1
    is_well 2
    verifies 2 shop/real
}

# Whether the parent has changed the record of a server that was removed `before` that, or is removed `after` it.
has_removed() { prints "\"$1\":\{[^}]*\"removed\":true" at 1 audit search -log admin -limit 0 -output json; }
# The thief recovers a cluster from the disk of machine 3, while the department's other server is off.
takeover() {
    first
    at 1 invite department shop -sharedTrustDomain -count 1 | set_up 2 join
    start 2
    at 2 invite server | set_up 3 join
    start 3
    eventually has_attested_members 2
    eventually prints "$(cluster_id 2)" at 1 cluster children
    for n in 3 2; do stop "$n"; done
    copy_disk 3 4
    recover 4
    launch 4
    eventually has_removed after
    launch 2
    eventually refuses department_cluster_contested at 1 status -check
    fails has_removed before >/dev/null

    eventually refuses 'is retired, but.*rotate -compromised -downstream' at 1 cluster retire-child "$(cluster_id 4)"
    eventually has_removed before
    eventually lacks department_without_servers at 1 status
}

retire() {
    shop
    at 1 invite host shop/direct | chancery-agent join -dir direct
    at 1 entry create -parentID "$S/shop/direct" -spiffeID "$S/shop/api" -selector "unix:uid:$UID"
    run_agent direct
    eventually is_signed_for direct
    at 1 invite admin rita -role administrator -department shop | as rita login -invitation
    host 1 other ''
    refuses 'department retire' at 1 department delete shop
    refuses -yes at 1 department retire shop
    for kind in servers hosts entries roles keys 'stays valid until.*rotate -compromised'; do grep -q "$kind" out; done
    is_signed_for direct

    at 1 department retire shop -yes
    for list in 'department list' 'host list' 'entry show' 'role list' 'invite list' 'cluster children'; do
        # shellcheck disable=SC2086
        lacks shop at 1 $list
    done
    fails as rita host list
    eventually fails is_signed_for direct
    eventually fails verifies 2 shop/late
    is_signed_for other
    is_well 1
}

retire_while_off() {
    first
    refuses 'no cluster to replace' at 1 invite department shpo -sharedTrustDomain -replaces
    lacks shpo at 1 department list
    at 1 invite department shop -sharedTrustDomain | set_up 2 join
    at 1 invite department lab -isolated | set_up 3 join
    for n in 2 3; do start "$n"; done
    for n in 2 3; do eventually prints "$(cluster_id "$n")" at 1 cluster children; stop "$n"; done

    refuses 'suspended, but not deleted.*-force' at 1 department retire shop -yes
    at 1 department show shop
    launch 2
    eventually at 1 department retire shop -yes
    lacks 'not confirmed' cat last
    refuses suspended at 2 x509 mint -spiffeID "$S/shop/late"

    prints 'has not confirmed.*may issue' at 1 department retire lab -yes -force
    lacks 'shop|lab' at 1 department list
}

stays_retired() {
    shop
    local old
    old=$(cluster_id 2)
    eventually prints "$old" at 1 cluster children
    chancery backup full -config 2/chancery.toml -directory .
    at 1 backup save -file parent.backup
    at 1 department retire shop -yes
    stop 2
    at 1 bundle show -format spiffe | grep -c '"kid"' >keys
    at 1 invite department shop -sharedTrustDomain -count 4 >again
    refuses "is the retired cluster $old of department shop.*set-aside" set_up 2 join <again

    # Its backup is refused too, also with an enrolment file, which `join` does not check.
    set_up 3 init -restore ./*.age -recoveryKeyFile 2.recovery-key -acceptIncompleteLog
    refuses "restored or recovered from the retired cluster $old" set_up 3 join <again
    for n in 2 3; do
        at 1 department enrol shop -sharedTrustDomain -write - >"$(sed -n 's/^enrolment_file = "\(.*\)"/\1/p' "$n/chancery.toml")"
        launch "$n"
        eventually grep -q "the retired cluster $old" "$n.log"
        [ "$n" = 3 ] || refuses suspended at 2 x509 mint -spiffeID "$S/shop/late"
        stop "$n"
    done
    diff keys <(at 1 bundle show -format spiffe | grep -c '"kid"')
    lacks shop at 1 cluster children

    stop 1
    chancery cluster rejoin -config 1/chancery.toml -yes
    prints "retired the cluster $old|deleted department shop" chancery backup restore -config 1/chancery.toml -file parent.backup
    start 1
    at 1 invite department shop -sharedTrustDomain >again
    refuses "retired cluster $old" set_up 2 join <again

    chancery set-aside -dir 2 -yes
    rm 2.recovery-key
    set_up 2 join <again
    start 2
    verifies 2 shop/new
}

restored_parent() {
    first
    at 1 backup save -file parent.backup
    at 1 invite department shop -sharedTrustDomain -count 1 | set_up 2 join
    start 2
    at 1 department update shop -maxEntries 4321
    at 2 invite server | set_up 3 join
    start 3
    eventually prints '^2 attested' at 1 agent count
    eventually prints "$(cluster_id 2)" at 1 cluster children
    stop 1
    chancery cluster rejoin -config 1/chancery.toml -yes
    prints 'chancery invite department shop -sharedTrustDomain' chancery backup restore -config 1/chancery.toml -file parent.backup
    fails grep -x ' *department shop' out
    start 1
    prints 4321 at 1 department show shop
    prints "no record of the department's CA" at 1 department retire shop -dryRun
    eventually prints 'chancery invite department shop -sharedTrustDomain' at 1 status
    eventually prints 'chancery invite department shop' at 2 status

    # The invitation works on a server that does not lead, and that server vouches for the other.
    at 1 invite department shop -sharedTrustDomain -count 1 | chancery join -dir 3
    eventually prints '^2 attested' at 1 agent count
    eventually lacks 'knows no server' at 1 status
    at 2 rotate -kind x509 -wait 100s
    verifies 2 shop/new
}

wrong_enrolment() {
    first
    at 1 invite department lab -sharedTrustDomain | set_up 2 join
    sed -i 's|^enrolment_file|department_prefix = "/shop"\n&|' 2/chancery.toml
    refuses 'department lab' chancery validate -config 2/chancery.toml
    sed -i 's|"/shop"|"/lab"|' 2/chancery.toml
    start 2
}

leader_cut_off() {
    ip link set lo up
    three_servers
    # Its group lets the firewall tell this server from the others.
    stop 2
    setpriv --regid 4242 --clear-groups chancery run -config 2/chancery.toml >>2.log 2>&1 </dev/null &
    PID[2]=$!
    eventually at 2 healthcheck
    eventually at 2 cluster transfer-leader -to 1
    iptables -A OUTPUT -p tcp --dport $((PORT + 3)) -m owner --gid-owner 4242 -j REJECT --reject-with tcp-reset
    eventually prints '^1 +voter' at 3 member list
    at 1 lock -spiffeID "$S/shop/web" -reason test
    eventually prints "$S/shop/web" at 3 lock list
    eventually fails is_signed_for till
}

"$1"

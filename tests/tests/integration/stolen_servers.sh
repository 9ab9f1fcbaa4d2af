# shellcheck shell=bash
# The scenarios of stolen_servers.rs.
# shellcheck disable=SC2119 # The flags of first are optional.
set -u
# shellcheck source=tests/tests/integration/scenario.sh
. "$(dirname "$0")/scenario.sh"

api() { echo "127.0.0.1:$((PORT + 3 * $1))"; }
knows() { grep -q "$(api "$2")" "$1/chancery-agent.data/agent.json"; }
is_served_by_real_cluster() {
    eventually is_signed_for "$1"
    eventually has_real_svid "$1"
    refuses_server "$1" 3
}
has_real_svid() {
    chancery-agent api fetch x509 -socketPath "$1/public/api.sock" -write "$1" &&
        openssl verify -CAfile <(at 1 bundle show) -untrusted "$1/svid.0.pem" "$1/svid.0.pem"
}
refuses_server() { grep -q "was stolen.*$(api "$2")" "$1.log"; }

# The thief recovers a cluster from a copy of node 3, and runs it at that node's address.
missed_lock() {
    first
    two_more
    for name in early late later; do
        host 1 "$name" ''
        eventually knows "$name" 3
        stop "$name"
    done
    stop 3
    at 1 lock -server 3 -reason test -force -wait 1s
    refuses 'still runs with a quorum' chancery cluster recover -config 3/chancery.toml -yes
    chancery cluster recover -config 3/chancery.toml -yes -stolenCluster "$(grep -oP -- '-stolenCluster \K[0-9a-f-]+' out)"
    start 3

    run_agent early
    is_served_by_real_cluster early

    # One real server is enough to refuse the thief, also without a quorum.
    stop 2
    run_agent late
    eventually refuses_server late 3
    start 2
    is_served_by_real_cluster late

    # The thief says the same of the real servers, so the host waits until one side is gone.
    for n in 1 2; do eventually locks_in_recovered_cluster "$n"; done
    run_agent later
    for n in 1 2 3; do eventually refuses_server later "$n"; done
    stop 3
    is_served_by_real_cluster later
}
# The command may fail afterwards, because its rotation has not ended.
locks_in_recovered_cluster() { { at 3 lock -server "$1" -reason test -wait 0s 2>&1 || true; } | grep -E "(Removed node|Node) $1"; }

# The host is online during the lock. Later it reaches only the thief.
saw_lock() {
    local stolen=web/chancery-agent.data/agent.stolen.json
    first
    two_more
    host 1 web ''
    eventually knows web 3
    # The rotation waits for this SVID, so the host keeps the stolen root.
    verifies 1 minted
    stop 3
    fails at 1 lock -server 3 -reason test -wait 0s
    eventually grep "$(api 3)" "$stolen"
    refuses 'still runs with a quorum' chancery cluster recover -config 3/chancery.toml -yes
    chancery cluster recover -config 3/chancery.toml -yes -stolenCluster "$(grep -oP -- '-stolenCluster \K[0-9a-f-]+' out)"
    stop web; stop 1; stop 2
    rm web.log
    start 3
    run_agent web
    eventually refuses_server web 3
    fails is_signed_for web

    stop 3
    launch 1
    start 2
    is_served_by_real_cluster web

    # A new server gets the address.
    eventually at 1 lock -server 3 -reason test -force -wait 1s
    rm -r 3
    at 1 invite server | set_up 3 join
    start 3
    eventually test ! -e "$stolen"
}

# Node 4 joins through node 3, which is then stolen.
held_back() {
    first
    two_more
    at 3 invite server | set_up 4 join
    start 4
    at 4 invite admin planted | as planted login -invitation
    at 1 invite admin alice | as alice login -invitation
    local confirm=(lock -server 3 -reason test -confirmServer 4 -wait 0s)

    # Alice happens to call the thief's server. That does not confirm it.
    refuses '-confirmServer 4' as alice lock -server 3 -server "$(api 4)" -reason test -confirmServer 2
    refuses 'sign in again|has ended' as planted "${confirm[@]}"
    eventually lacks '^3 ' at 1 cluster members
    refuses 'changes nothing.*as root on node 1 or 2' at 4 invite admin mallory
    refuses 'changes nothing' at 4 entry create -parentID "$S/host" -spiffeID "$S/mallory" -selector unix:uid:0 -admin
    refuses 'changes nothing' at 4 lock -server 1 -reason test
    refuses 'changes nothing' at 4 cluster remove 1

    # Mallory stands for any administrator that the thief has made, for example with a role or an entry.
    at 1 invite admin mallory | as mallory login -invitation
    refuses 'may not confirm' as mallory "${confirm[@]}"
    refuses 'may not confirm' as mallory rotate -compromised -confirmServer 4 -wait 0s
    eventually prints '-resume ' at 1 rotate -compromised -dryRun
    refuses 'may not confirm' as mallory rotate -resume "$(rotation_id)" -force -wait 0s
    refuses 'may not confirm' as mallory lock -server 1 -reason test
    refuses 'may not confirm' as mallory localauthority x509 prepare
    refuses 'may not confirm' as mallory localauthority migrate per-node
    refuses 'may not confirm' as mallory cluster remove 1
    refuses 'may not confirm' as mallory invite server
    as mallory entry create -parentID "$S/host" -spiffeID "$S/web" -selector unix:uid:0
    refuses '-confirmServer 4' as alice lock -server 3 -reason test

    as alice lock -server 3 -reason test -confirmServer 4 -force -wait 1s
    at 4 invite admin later >/dev/null
    eventually verifies 4 after

    # The minted SVID keeps this rotation open. A server that joins through node 2 gets no keys, and does not stay the leader.
    refuses 'may still be trusted' at 1 rotate -compromised -confirmServer 2 -confirmServer 4 -wait 0s
    at 2 invite server -replaces 4 -force | set_up 5 join
    launch 5
    eventually hands_leadership_on 5
}
hands_leadership_on() {
    at 1 cluster transfer-leader -to "$1" || true
    grep 'leader_health_transfer.*unconfirmed' "$1.log"
}

# On the stolen machine $2, the thief makes Eve an administrator. She invites the machine $3 through the honest machine $1.
plant_server() {
    at "$1" invite server | set_up "$2" join
    start "$2"
    at "$2" invite admin eve -all | as eve login -invitation
    as eve invite server -server "$(api "$1")" | set_up "$3" join
    start "$3"
    eventually has_voters "$1"
}
is_trusted() { openssl verify -CAfile <(at 1 bundle show) -untrusted svid/svid.pem svid/svid.pem; }

# Eve locks the stolen server before its owner does, and confirms her own.
thief_locks_first() {
    first
    plant_server 1 2 3
    eventually as eve lock -server 2 -server "$(api 1)" -reason test -confirmServer 3 -force -wait 1s
    eventually verifies 3 forged

    refuses '-confirmServer 3' at 1 lock -server 2 -reason test
    grep -q 'may have been the thief' out
    eventually refuses 'has ended' as eve whoami
    eventually refuses 'changes nothing' at 3 invite admin mallory
    eventually at 1 lock -server 3 -reason test -force -wait 1s
    fails is_trusted
}

# The same in a department, where machine N is node N - 1.
thief_in_department() {
    first
    at 1 invite department shop -sharedTrustDomain | set_up 2 join
    start 2
    plant_server 2 3 4
    # Only a report of the department gives the parent this address.
    eventually prints "may have added.*node 3 at $(api 4)" at 1 lock -server shop/2 -reason test -dryRun
    refuses 'parent cluster still trusts' as eve lock -server 2 -server "$(api 2)" -reason test -confirmServer 3
    eventually lacks '^2 ' at 2 cluster members
    eventually verifies 4 shop/forged

    refuses 'may have added.*node 3' at 1 lock -server shop/2 -reason test
    eventually refuses 'has ended' as eve whoami
    eventually refuses 'changes nothing' at 4 invite admin mallory
    eventually at 1 lock -server shop/3 -reason test -force -wait 1s
    fails is_trusted
    eventually verifies 2 shop/after
}

# Both other servers of a department have joined through the stolen one. They share an HSM, so the rotation has not begun
# when the parent confirms the second one.
department() {
    echo 'a PIN for tests' >pin
    mkdir tokens
    echo "directories.tokendir = $PWD/tokens" >hsm.conf
    export SOFTHSM2_CONF="$PWD/hsm.conf"
    softhsm2-util --init-token --free --label ca --pin "$(cat pin)" --so-pin "$(cat pin)"
    local hsm=(-hsm "pkcs11:token=ca?module-path=$MODULE" -pinFile pin)
    local lock=(at 1 lock -server lab/1 -reason test -wait 0s) rotate=(rotate -compromised -pinChanged -confirmServer 2 -confirmServer 3 -force -wait 1s)
    first
    at 1 invite department lab -isolated | set_up 2 join "${hsm[@]}"
    start 2
    at 2 invite server -count 2 >servers
    for n in 3 4; do set_up "$n" join "${hsm[@]}" <servers; start "$n"; done
    eventually has_voters 2
    for n in 2 3; do eventually prints "node $n" "${lock[@]}" -dryRun; done

    refuses confirmServer "${lock[@]}" -confirmServer 2
    eventually lacks '^1 ' at 3 cluster members
    refuses 'as root on node 2' at 4 "${rotate[@]}"

    refuses 'own cluster still trusts' "${lock[@]}" -confirmServer 3
    eventually at 4 invite admin alice
    prints 'x509: done' at 4 "${rotate[@]}"
}

"$1"

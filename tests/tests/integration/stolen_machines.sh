# shellcheck shell=bash
# The scenarios of stolen_machines.rs.
# shellcheck disable=SC2119 # The flags of first are optional.
set -u
# shellcheck source=tests/tests/integration/scenario.sh
. "$(dirname "$0")/scenario.sh"

token_of() { chancery-agent api fetch jwt -audience db -spiffeID "$S/$2" -socketPath "$1/public/api.sock" | grep -o 'eyJ[^ ]*' | head -n 1; }
validate() { chancery-agent api validate jwt -audience db -svid "$2" -socketPath "$1/public/api.sock"; }
trusted() { openssl verify -CAfile <(at 1 bundle show) -untrusted "$1/svid.pem" "$1/svid.pem"; }
# Signs the person $1 in on another machine than that of the hosts.
login_elsewhere() { CHANCERY_FAULT_MACHINE_ID=00000000000000000000000000000002 as "$1" login -invitation; }
export CHANCERY_FAULT_MACHINE_ID=00000000000000000000000000000001

# Calls to the address in `relay` reach server 1 from 127.0.0.2.
start_relay() {
    relay="127.0.0.1:$((PORT + 6))"
    python3 -B "$(dirname "$0")/relay.py" $((PORT + 6)) $((PORT + 3)) 127.0.0.2 >relay.log 2>&1 & PID[relay]=$!
    eventually grep -q listening relay.log
}

host_lock() {
    first
    host 1 stolen ''
    host 1 verifier ''
    at 1 entry create -entryID old -parentID "$S/stolen" -spiffeID "$S/old" -selector "unix:uid:$UID"
    eventually token_of stolen old
    old=$(token_of stolen old)
    web=$(token_of stolen web)
    at 1 entry delete -entryID old
    validate verifier "$old"
    at 1 invite admin on-the-host | as thief login -invitation
    at 1 invite admin responder -role responder | as responder login -invitation

    prints "Rekeyed.*$S/old" as responder lock -host stolen -reason test
    for token in "$old" "$web"; do eventually fails validate verifier "$token"; done
    eventually validate verifier "$(token_of verifier web)"
    fails as thief host list
    as responder host list

    # After a restart, the server still knows the address of a host that is offline, and so the sign-ins from there.
    stop verifier; stop 1; start 1
    prints '^verifier +offline' at 1 host list 127.0.0.1
    at 1 lock -host verifier -reason test
    prints '^verifier +locked' at 1 host list
    fails as responder host list
}

# The host and a person on it first call from 127.0.0.2, which is all that links them. The function $1 then runs a host with its name at 127.0.0.1.
lock_after() {
    first
    start_relay
    at 1 invite admin on-the-host -address "$relay" | login_elsewhere thief
    at 1 invite admin elsewhere | as colleague login -invitation
    prints 'on-the-host +127.0.0.2:' at 1 signin list
    at 1 invite host stolen -address "$relay" | chancery-agent join -dir stolen
    run_agent stolen
    eventually chancery-agent healthcheck -socketPath stolen/public/api.sock
    stop stolen; stop relay
    "$1" "$relay"
    eventually prints '^stolen +online' at 1 host list 127.0.0.1

    prints 'on-the-host from 127.0.0.2' as colleague lock -host stolen -reason test
    lacks on-the-host at 1 signin list
}
# shellcheck disable=SC2317 # lock_after calls it.
move() { sed -i "s/$1/127.0.0.1:$((PORT + 3))/" stolen/agent.toml && run_agent stolen; }
# shellcheck disable=SC2317 # lock_after calls it.
replace() { at 1 invite host stolen -replaces | chancery-agent join -dir successor && run_agent successor; }
# shellcheck disable=SC2317 # lock_after calls it.
remove() {
    at 1 host remove stolen -yes
    refuses 'was removed or renamed.*invited:on-the-host' at 1 lock -host stolen -reason test
    at 1 invite host stolen | chancery-agent join -dir successor && run_agent successor
}
moved_host() { lock_after move; }
replaced_host() { lock_after replace; }
removed_host() { lock_after remove; }

# The sign-in has only the fingerprint in common with the host. Another machine then gets the host's name.
renamed_host() {
    first
    host 1 stolen ''
    start_relay
    at 1 invite admin on-the-host -address "$relay" | as thief login -invitation
    at 1 invite admin colleague -address "$relay" | login_elsewhere colleague
    local alias
    alias=$(at 1 entry show -spiffeID "$S/stolen" | awk '/^Entry ID/ { print $4 }')
    as thief entry delete -entryID "$alias"
    export CHANCERY_FAULT_MACHINE_ID=00000000000000000000000000000003
    as thief invite host stolen -address "127.0.0.1:$((PORT + 3))" | chancery-agent join -dir successor
    run_agent successor
    eventually prints '^stolen +online' at 1 host list

    prints 'on-the-host from 127.0.0.2' at 1 lock -host stolen -reason test
    refuses 'not signed in' as thief host list
    as colleague host list
}

# People sign in from 127.0.0.2, an address that the agent never has. The lock ends only the sign-in that was made on the host.
other_network() {
    first
    host 1 stolen ''
    start_relay
    at 1 invite admin on-the-host -address "$relay" | as on-the-host login -invitation
    at 1 invite admin alice -address "$relay" | login_elsewhere thief
    at 1 invite admin bob -address "$relay" | login_elsewhere bob

    prints 'on-the-host from 127.0.0.2' as bob lock -host stolen -reason test -for 1h
    refuses 'not signed in' as on-the-host host list
    refuses 'stays locked.*Sign in again' as thief unlock -host stolen
    as thief invite admin accomplice -address "$relay" | login_elsewhere accomplice
    refuses 'stays locked' as accomplice unlock -host stolen
    as bob unlock -host stolen

    # A longer lock does not make the thief its author, and a shorter one changes nothing.
    as bob lock -host stolen -reason test -for 1h
    as thief lock -host stolen -reason longer
    as thief lock -host stolen -reason shorter -for 1s
    refuses 'stays locked' as thief unlock -host stolen
    as thief host remove stolen -yes
    prints '^host .*longer' at 1 lock list
    local id
    id=$(at 1 lock list -output json | grep -oE "$S/spire/agent/[^\"]*" | head -n 1)
    # Sign-ins from the second of the lock count as older.
    # shellcheck disable=SC2317 # eventually calls it.
    new_person_unlocks() {
        local name=carol$RANDOM
        at 1 invite admin "$name" | as "$name" login -invitation && as "$name" unlock -host "$id"
    }
    eventually new_person_unlocks
}

# Machine 5 tries to join by the cluster secret.
launch_with_secret() {
    local peers
    peers=$(for n in 1 2 5; do printf "'127.0.0.1:%s', " $((PORT + 3 * n + 1)); done)
    mkdir -p 5
    cat >5/chancery.toml <<TOML
trust_domain = "example.org"
data_dir = "$PWD/5/data"
api = { address = "127.0.0.1:$((PORT + 15))", admin_socket = "$PWD/5/admin.sock" }
peer.address = "127.0.0.1:$((PORT + 16))"
keys.backend = "memory"
cluster.peers = [$peers]
TOML
    cat extra >>5/chancery.toml
    launch 5
}

member() {
    openssl rand -base64 32 >secret
    echo "cluster.secret_file = '$PWD/secret'" >>extra
    first
    two_more
    host 1 web-1 ''
    mkdir stolen
    at 3 x509 mint -spiffeID "$S/forged" -write stolen
    at 3 invite server | set_up 4 join
    start 4
    at 3 invite server >planted
    at 1 invite admin rita -role responder | as rita login -invitation
    refuses 'still a member' as rita lock -server 3 -reason test
    prints 'Would remove node 3' at 1 lock -server 3 -reason test -dryRun
    # The hosts on the machine come first. On loopback, they are only named.
    grep -A 1 'not locked: web-1' out | grep -q 'Would remove node 3'
    grep -q 'Would replace all keys' out
    trusted stolen

    refuses '-confirmServer 4' at 1 lock -server 3 -reason test -force -wait 1s
    grep -q 'thief may have added' out
    eventually refuses 'confirms no server' at 4 rotate -compromised -confirmServer 4 -wait 0s
    eventually refuses 'confirms no server' at 4 lock -server 3 -reason test -confirmServer 4 -wait 0s
    refuses '-confirmServer 4' at 1 lock -server 3 -reason test -wait 0s
    is_signed_for web-1
    at 1 lock -server 3 -reason test -confirmServer 4 -force -wait 1s
    fails trusted stolen
    lacks '^3 ' at 1 cluster members
    refuses invitation set_up 5 join -invitationFile planted
    launch_with_secret
    eventually grep 'a stolen server knew the cluster secret' 5.log
    eventually is_signed_for web-1
    verifies 2 after
    at 1 invite host later >line
    prints 'shut out already' at 1 lock -server 3 -reason test
    chancery-agent join -dir later-host -invitationFile line
}

# Sets hsm to the flags for a new token.
create_token() {
    echo 'a PIN for tests' >pin
    mkdir tokens
    echo "directories.tokendir = $PWD/tokens" >hsm.conf
    export SOFTHSM2_CONF="$PWD/hsm.conf"
    softhsm2-util --init-token --free --label ca --pin "$(cat pin)" --so-pin "$(cat pin)"
    hsm=(-hsm "pkcs11:token=ca?module-path=$MODULE" -pinFile pin)
}

# Node 2 joins through node 1, which is then stolen, and node 3 through node 2.
shared_hsm() {
    local hsm
    create_token
    mkdir stolen
    local lock=(at 2 lock -server 1 -reason test) rotate=(at 2 rotate -compromised -force -wait 1s)
    is_trusted() { openssl verify -CAfile <(at 2 bundle show) stolen/svid.pem; }
    first "${hsm[@]}"
    for n in 2 3; do at $((n - 1)) invite server | set_up "$n" join "${hsm[@]}"; start "$n"; done
    eventually has_voters 1
    at 1 x509 mint -spiffeID "$S/forged" -write stolen

    refuses 'changed the PIN' "${lock[@]}"
    grep -q -- '-confirmServer 3' out
    eventually lacks '^1 ' at 2 cluster members
    eventually prints stolen_server at 2 cluster status -output json
    refuses '-confirmServer 3' "${rotate[@]}" -pinChanged
    refuses PIN "${rotate[@]}" -confirmServer 3
    is_trusted

    # A repeat keeps the confirmation.
    refuses 'changed the PIN' "${lock[@]}" -confirmServer 3
    refuses 'changed the PIN' "${lock[@]}"
    fails grep confirmServer out
    "${rotate[@]}" -pinChanged
    fails is_trusted
    eventually lacks stolen_server at 2 cluster status -output json
    at 3 x509 mint -spiffeID "$S/after"
}

# The stolen server knows the PIN, so it has the new keys of the rotation that was running.
hsm_during_rotation() {
    local hsm id
    create_token
    first "${hsm[@]}"
    at 1 invite server | set_up 2 join "${hsm[@]}"
    start 2
    refuses 'may still be trusted' at 1 rotate -compromised -wait 0s
    id=$(rotation_id)

    refuses 'changed the PIN' at 1 lock -server 2 -reason test
    refuses 'may have the new keys.*changed the PIN' at 1 rotate -compromised -resume "$id" -force -wait 1s
    prints 'x509: done' at 1 rotate -compromised -pinChanged -force -wait 1s
}

department_member() {
    first
    at 1 invite department shop -sharedTrustDomain | set_up 2 join
    start 2
    at 2 invite server -count 2 >servers
    for n in 3 4; do set_up "$n" join <servers; start "$n"; done
    eventually has_voters 2
    host 2 till /shop
    # Machine 5 is node 4. It joins through node 3, which is then stolen.
    at 4 invite server | set_up 5 join
    start 5
    mkdir stolen
    at 4 x509 mint -spiffeID "$S/shop/forged" -write stolen
    token=$(at 4 jwt mint -spiffeID "$S/shop/forged" -audience db -ttl 1h)
    validate till "$token"
    eventually prints 'node 4.*' at 1 lock -server shop/3 -reason test -dryRun

    refuses 'confirmServer' at 1 lock -server shop/3 -reason test
    eventually lacks '^3 ' at 2 cluster members
    # The department could give node 4 its keys, so the parent creates no root before it has decided about that node.
    # shellcheck disable=SC2317 # eventually calls it.
    waits_only_for_node_4() {
        refuses 'waits until you have locked or confirmed' at 1 lock -server shop/3 -reason test -confirmServer 1 -confirmServer 2 &&
            fails grep 'its cluster has removed' out
    }
    eventually waits_only_for_node_4
    refuses 'lab/4 has confirmed nothing' at 1 lock -server shop/3 -reason test -confirmServer lab/4
    prints 'cannot confirm the servers of departments' at 1 rotate -compromised -confirmServer 4 -dryRun
    refuses "in that department's cluster" at 1 rotate -compromised -pinChanged
    roots 1 1
    at 1 lock -server shop/3 -reason test -confirmServer 2 -confirmServer shop/4 -confirmServer 1 -force -wait 1s
    fails trusted stolen
    fails validate till "$token"
    for n in 2 3 5; do eventually verifies "$n" shop/after; done
    eventually is_signed_for till
}

# The stolen server is switched off, and no SVID has been minted.
without_force() {
    first
    at 1 invite department shop -sharedTrustDomain | set_up 2 join
    start 2
    at 2 invite server -count 2 >servers
    for n in 3 4; do set_up "$n" join <servers; start "$n"; done
    eventually has_voters 2
    host 2 till /shop
    mkdir stolen
    cp till/svid.0.pem stolen/svid.pem
    eventually at 1 lock -server shop/3 -reason test -dryRun
    refuses 'no record of node 9' at 1 lock -server shop/9 -reason test
    kill -STOP "${PID[4]}"
    lock() { at 1 lock -server shop/3 -reason test -confirmServer 1 -confirmServer 2 -wait 5m -output json >locked; }
    # The command waits 12 s for the removal, and on a busy machine the department needs longer to elect a leader.
    lock 2>out || { grep 'rotation waits until its cluster has removed' out; eventually lock; }
    python3 -m json.tool locked >/dev/null
    fails trusted stolen
    eventually is_signed_for till
}

# The parent keeps its keys, so the command has only the department's rotation to wait for.
isolated_department() {
    first
    at 1 invite department lab -isolated | set_up 2 join
    start 2
    at 2 invite server | set_up 3 join
    start 3
    mkdir stolen
    at 3 x509 mint -spiffeID "spiffe://$(at 2 cluster status -output json | sed -nE 's/.*"trust_domain": ?"([^"]*)".*/\1/p')/forged" -write stolen
    is_trusted() { openssl verify -CAfile <(at 2 bundle show) stolen/svid.pem; }
    eventually prints '^Would lock department:lab@' at 1 lock -server lab/2 -reason test -dryRun
    name=$(awk '/^Would lock department/ { print $3 }' out)
    # The department has removed the server before anybody knew of the theft.
    at 2 cluster remove 2

    refuses 'own cluster still trusts' at 1 lock -server "$name" -reason test -confirmServer 1 -wait 1s
    is_trusted
    at 1 lock -server "$name" -reason test -force -wait 1s
    fails is_trusted
}

"$1"

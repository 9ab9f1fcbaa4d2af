# shellcheck shell=bash
# The scenarios of stolen_machines.rs.
# shellcheck disable=SC2119 # The flags of first are optional.
set -u
# shellcheck source=tests/tests/integration/scenario.sh
. "$(dirname "$0")/scenario.sh"

token_of() { chancery-agent api fetch jwt -audience db -spiffeID "$S/$2" -socketPath "$1/public/api.sock" | grep -o 'eyJ[^ ]*' | head -n 1; }
validate() { chancery-agent api validate jwt -audience db -svid "$2" -socketPath "$1/public/api.sock"; }
trusted() { openssl verify -CAfile <(at 1 bundle show) -untrusted "$1/svid.pem" "$1/svid.pem"; }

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
}

member() {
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
    trusted stolen

    refuses '-confirmServer 4' at 1 lock -server 3 -reason test -force -wait 1s
    grep -q 'thief may have added' out
    is_signed_for web-1
    at 1 lock -server 3 -reason test -confirmServer 4 -force -wait 1s
    fails trusted stolen
    lacks '^3 ' at 1 cluster members
    refuses invitation set_up 5 join -invitationFile planted
    eventually is_signed_for web-1
    verifies 2 after
    at 1 invite host later >line
    prints 'shut out already' at 1 lock -server 3 -reason test
    chancery-agent join -dir later-host -invitationFile line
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
    at 1 lock -server shop/3 -reason test -confirmServer 2 -confirmServer 4 -confirmServer 1 -force -wait 1s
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
    refuses 'has never reached' at 1 lock -server shop/9 -reason test
    kill -STOP "${PID[4]}"
    at 1 lock -server shop/3 -reason test -confirmServer 1 -confirmServer 2 -wait 5m
    fails trusted stolen
    eventually is_signed_for till
}

"$1"

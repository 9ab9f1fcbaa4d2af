# shellcheck shell=bash
# The scenarios of lock_effects.rs.
# shellcheck disable=SC2119 # The flags of first are optional.
# shellcheck disable=SC2094,SC2119 # Output is stored under its name, and `first` needs no flags.
set -u
# shellcheck source=tests/tests/integration/scenario.sh
. "$(dirname "$0")/scenario.sh"

try_lock() { at 1 lock "$@" -reason test -dryRun; }
key_ids() { at "$1" bundle show -format spiffe | grep '"kid"'; }

matches() {
    first
    at 1 department create shop
    host 1 web-1 ''
    prints 'Hosts: web-1' try_lock -spiffeID "$S/web"
    grep -q 'Entries: .* (/web)' out
    lacks 'warning|interrupted' at 1 rekey -spiffeID "$S/web" -dryRun
    prints "warning: .*Similar names: $S/web" try_lock -spiffeID "$S/wbe"
    prints "warning: .*Similar names: $S/web" at 1 rekey -spiffeID "$S/Web" -dryRun
    prints 'warning: .*lock -host' try_lock -spiffeID "$S/web-1"
    prints 'warning: .*department suspend shop' try_lock -spiffeID "$S/shop"
    prints 'warning: .*no bundle of exmaple.org' try_lock -spiffeID spiffe://exmaple.org/web
    refuses 'Similar names: web-1' try_lock -host web1

    at 1 host group web-1
    at 1 invite host web-1 | chancery-agent join -dir again
    run_agent again
    eventually chancery-agent healthcheck -socketPath again/public/api.sock
    mapfile -t ids < <(at 1 host list web-1 | grep -o '^web-1@[^ ]*')
    prints "Other hosts with the same name .*${ids[1]}" try_lock -host "${ids[0]}"

    at 1 invite host pool -count 3 >pool
    for name in a b; do chancery-agent join -dir "$name" <pool; run_agent "$name"; done
    for name in a b; do eventually chancery-agent healthcheck -socketPath "$name/public/api.sock"; done
    mapfile -t ids < <(at 1 host list pool | grep -o '^pool@[^ ]*')
    prints 'Closed for new hosts: .*invitation' try_lock -host "${ids[0]}"
    grep -q "Other hosts that joined .*${ids[1]}" out

    at 1 invite admin rita -role administrator -department shop | as rita login -invitation
    as rita invite admin bob -role editor -department shop | as bob login -invitation
    refuses 'Similar names: invited:shop/bob' try_lock -person bob
    prints 'warning: .*Similar names: invited:rita' try_lock -person invited:Rita
    prints 'Sign-ins: invited:rita' try_lock -person rita
    grep -q 'invited:shop/bob' out
    refuses 'not in your departments' as rita lock -spiffeID "$S/web" -reason test -dryRun
    refuses 'shows the hosts$' as rita lock -host web1 -reason test
    prints 'Nothing is locked' at 1 lock list
    at 1 invite admin carol >invitation
    prints 'Invitations: .*carol' at 1 lock -person carol -reason test

    refuses 'add -unknown' at 1 lock -spiffeID "$S/wbe" -reason test
    prints "$S/wbe" at 1 lock list
    at 1 lock -spiffeID "$S/wbe" -reason test -unknown
    refuses "known as $S/Web," at 1 rekey -spiffeID "$S/web" -spiffeID "$S/Web" -wait 0s
    refuses 'add -unknown' at 1 lock -person invited:Rita -reason test
    # These have no entry, but valid SVIDs.
    verifies 1 minted
    at 1 lock -spiffeID "$S/minted" -reason test
    at 1 entry create -entryID gone -parentID "$S/web-1" -spiffeID "$S/gone" -selector unix:uid:7
    at 1 entry delete -entryID gone
    at 1 lock -spiffeID "$S/gone" -reason test
}

published_keys() {
    first
    at 1 invite department shop -sharedTrustDomain | set_up 2 join
    start 2
    server=$S/chancery/departments/shop
    stolen=$(at 2 localauthority jwt show | awk '/Authority ID/ && !found++ { print $3 }')
    prints "would revoke the published keys $stolen" at 1 rotate -compromised -dryRun
    prints "$stolen.*-downstream $server" at 1 department suspend shop
    at 1 department resume shop
    prints "chancery rotate -compromised -downstream $server" try_lock -host department:shop
    grep -q -- "$stolen" out
    refuses 'not the SPIFFE ID of a downstream' at 1 rotate -compromised -downstream "$S/shop"
    at 1 department create lab -isolated
    at 1 invite department lab >/dev/null
    refuses 'isolated department' at 1 rotate -compromised -downstream "$S/chancery/departments/lab" -dryRun
    prints "would revoke the published keys .*$stolen" at 1 rotate -compromised -downstream "$server" -dryRun

    # The department misses the taint, so it tries to publish the key again.
    stop 2
    prints "$stolen" key_ids 1
    prints 'not confirmed.*department shop' at 1 rotate -compromised -downstream "$server" -kind jwt -force
    launch 2
    eventually prints key_revoked_upstream at 2 cluster status
    lacks "$stolen" key_ids 1
}

evicted_host() {
    first
    host 1 web-1 ''
    stop web-1
    at 1 agent evict -spiffeID web-1
    prints 'old keys are revoked' at 1 rotate -compromised -kind x509 -wait 90s
}

after_rotation() {
    first
    host 1 web-1 ''
    at 1 invite admin alice | as alice login -invitation
    prints 'all 1 sign-ins end.*signin list' at 1 rotate -compromised -dryRun
    lacks alice at 1 rotate -compromised -dryRun
    at 1 bundle show >stolen.pem
    stop web-1
    at 1 lock -host web-1 -reason stolen
    prints 'old keys are revoked' at 1 rotate -compromised -kind x509 -wait 90s
    refuses 'sign in again|has ended' as alice entry count
    refuses 'was revoked by .rotate -compromised' at 1 bundle append -path stolen.pem
    roots 1 1
}

"$1"

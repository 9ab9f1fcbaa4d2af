# shellcheck shell=bash
# The scenarios of lasting_keys.rs.
# shellcheck disable=SC2119 # The flags of first are optional.
set -u
# shellcheck source=tests/tests/integration/scenario.sh
. "$(dirname "$0")/scenario.sh"
mkdir clock backups
export CHANCERY_FAULT_CLOCK_DIR=$PWD/clock
echo 0 >clock/skipped

skip() { echo $(($(<clock/skipped) + $1 * 1000)) >clock/next && mv clock/next clock/skipped; }
renewals() { grep -c 'rotated agent SVID\|returned with the key' "$1.log" || true; }
has_renewed() { [ "$(renewals "$1")" -gt "$2" ]; }
half_an_hour() {
    local name
    declare -A before
    for name; do before[$name]=$(renewals "$name"); done
    skip 2000
    for name; do eventually has_renewed "$name" "${before[$name]}"; done
}
copy_disk() { cp -a "$1" "$2" && sed -i "s|$PWD/$1/|$PWD/$2/|" "$2/agent.toml"; }
back_up() { chancery backup full -config 1/chancery.toml -directory backups; }
restore() {
    stop 1
    rm -r 1
    set_up 1 init -restore backups/*.age -recoveryKeyFile 1.recovery-key -acceptIncompleteLog
    start 1
}
verifies_now() {
    is_signed_for "$1" &&
        chancery-agent api fetch x509 -socketPath "$1/public/api.sock" -write "$1" &&
        openssl verify -attime $(($(date +%s) + $(<clock/skipped) / 1000)) -CAfile <(at 1 bundle show) -untrusted "$1/svid.0.pem" "$1/svid.0.pem"
}
is_refused() { eventually grep -E 'refus|denied' "$1.log" && fails is_signed_for "$1"; }

restore_rotate_and_sleep() {
    first
    for name in awake paused asleep locked; do host 1 "$name" ''; done
    at 1 lock -host locked -reason test
    back_up
    for _ in 1 2 3; do half_an_hour awake paused asleep; done
    stop asleep
    kill -STOP "${PID[paused]}"
    restore
    at 1 rotate -compromised -force -wait 1s
    kill -CONT "${PID[paused]}"
    eventually grep 'returns are paused' paused.log
    at 1 agent allow-returns
    for name in awake paused; do eventually verifies_now "$name"; done
    for _ in 1 2 3 4; do skip $((5 * 86400)); eventually verifies_now awake; done
    run_agent asleep
    eventually verifies_now asleep
    fails is_signed_for locked
}

old_copies() {
    first
    host 1 db ''
    stop db
    copy_disk db early
    for name in late first_back; do copy_disk db "$name"; done
    run_agent db
    for _ in 1 2 3; do half_an_hour db; done
    run_agent early
    is_refused early
    stop early

    back_up
    for _ in 1 2; do half_an_hour db; done
    count=$(renewals db)
    stop db
    restore
    at 1 rotate -compromised -force -wait 1s
    at 1 agent allow-returns
    run_agent first_back
    eventually prints host_key_copied at 1 cluster status
    is_refused first_back
    stop first_back
    run_agent db
    eventually has_renewed db "$count"
    run_agent late
    is_refused late
    eventually verifies_now db
}

running_copy() {
    first
    host 1 db ''
    eventually test -e db/chancery-agent.data/agent.lasting-key
    stop db
    copy_disk db copy
    for name in db copy; do run_agent "$name"; eventually is_signed_for "$name"; done

    # One of the two renews first, and the other is then refused.
    skip 2000
    eventually prints host_key_copied at 1 cluster status -output json
    at 1 lock -host db -reason copied
    eventually lacks host_key_copied at 1 cluster status -output json
}

# A snapshot is the same as a thief's copy, so it is refused even while no other machine has the host's current key.
restored_snapshot() {
    first
    host 1 db ''
    eventually test -e db/chancery-agent.data/agent.lasting-key
    stop db
    cp -a db snapshot
    run_agent db
    eventually is_signed_for db
    for _ in 1 2; do half_an_hour db; done
    stop db
    rm -r db
    mv snapshot db
    run_agent db
    eventually grep 'disk snapshot.*chancery invite host NAME' db.log
    fails is_signed_for db
    eventually prints host_key_copied at 1 cluster status -output json

    stop db
    at 1 invite host db | chancery-agent join -dir db
    run_agent db
    eventually verifies_now db
    eventually lacks host_key_copied at 1 cluster status -output json
}

is_below() { # a host, a file with one root
    chancery-agent api fetch x509 -socketPath "$1/public/api.sock" -write "$1" &&
        openssl verify -CAfile "$2" -untrusted "$1/svid.0.pem" "$1/svid.0.pem"
}

has_archived_keys() {
    [ "$(chancery audit search -dir archive -log admin -limit 0 -output json | grep -oE '"lasting_key": ?"[0-9a-f]+"' | sort -u | wc -l)" = "$1" ]
}

has_ended() { ! kill -0 "${PID[$1]}"; }

# As after an upgrade, the host registers its key only after the backup.
key_after_the_backup() {
    first
    at 1 invite host web | chancery-agent join -dir web
    key=web/chancery-agent.data/agent.lasting-key
    mkdir -p "$key"
    run_agent web
    at 1 entry create -parentID "$S/web" -spiffeID "$S/archive" -selector "unix:uid:$UID"
    at 1 role bind auditor -spiffeID "$S/archive" -all
    eventually grep 'cannot save a lasting key' web.log
    eventually is_signed_for web
    remote=(-server "127.0.0.1:$((PORT + 3))" -workloadSocket "$PWD/web/public/api.sock")
    chancery audit archive archive -follow "${remote[@]}" >archive.log 2>&1 & PID[archive]=$!
    chancery audit export -follow "${remote[@]}" >exported 2>export.log & PID[export]=$!
    eventually grep Copied archive.log
    eventually test -s exported
    at 1 bundle show >old.pem
    back_up

    host 1 newer ''
    rmdir "$key"
    old=$(at 1 localauthority x509 show | awk '/Authority ID/ && !seen++ { print $3 }')
    new=$(at 1 localauthority x509 prepare | awk '/Authority ID/ && !seen++ { print $3 }')
    eventually at 1 localauthority x509 activate -authorityID "$new"
    at 1 localauthority x509 taint -authorityID "$old"
    eventually has_archived_keys 2

    stop 1
    rm -r 1
    prints 'rotate -retire -kind x509' set_up 1 init -restore backups/*.age -recoveryKeyFile 1.recovery-key -auditArchive archive
    grep 'No later lock' out
    start 1
    at 1 agent allow-returns
    eventually is_below web old.pem
    eventually is_signed_for web

    # Only the audit log has this host.
    stop newer
    run_agent newer
    eventually prints 'joined after the backup.*: newer' at 1 cluster status -output json
    stop newer
    at 1 invite host newer | chancery-agent join -dir newer
    run_agent newer
    eventually lacks 'joined after the backup' at 1 cluster status -output json

    for name in archive export; do
        eventually has_ended "$name"
        fails wait "${PID[$name]}"
        unset "PID[$name]"
        grep 'run this command again' "$name.log"
    done
    eventually prints 'Copied [1-9]' chancery audit archive archive "${remote[@]}"
}

restore_before_a_taint() {
    first
    host 1 web ''
    at 1 invite department shop -sharedTrustDomain | set_up 2 join
    start 2
    host 2 till /shop
    for name in web till; do eventually test -e "$name/chancery-agent.data/agent.lasting-key"; done
    at 1 bundle show >old.pem
    back_up
    old=$(at 1 localauthority x509 show | awk '/Authority ID/ && !seen++ { print $3 }')
    new=$(at 1 localauthority x509 prepare | awk '/Authority ID/ && !seen++ { print $3 }')
    eventually roots 2 2
    eventually at 1 localauthority x509 activate -authorityID "$new"
    at 1 localauthority x509 taint -authorityID "$old"
    at 1 bundle show | awk '/BEGIN/ { count++ } count == 2' >new.pem
    for name in web till; do eventually is_below "$name" new.pem; done

    restore
    at 1 agent allow-returns
    for name in web till; do
        eventually is_below "$name" old.pem
        eventually is_signed_for "$name"
    done
    # An agent that still took the root for tainted would renew once a second meanwhile.
    count=$(renewals web)
    at 2 rotate -kind x509 -wait 100s
    eventually verifies 2 shop/minted
    [ "$(renewals web)" -le $((count + 2)) ]
}

"$1"

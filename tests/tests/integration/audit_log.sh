# shellcheck shell=bash
# The scenarios of audit/scenarios.rs. Those with small disks need root, and a mount namespace of their own.
# shellcheck disable=SC2119 # The flags of first are optional.
set -u
case $1 in *_full_disk*) [ -n "${HAS_OWN_MOUNTS:-}" ] || HAS_OWN_MOUNTS=1 exec unshare --mount bash "$0" "$@" ;; esac
# shellcheck source=tests/tests/integration/scenario.sh
. "$(dirname "$0")/scenario.sh"

lose() { kill -9 "${PID[$1]}"; stop "$1"; rm -r "$1"; }
replace() { # the server that invites, the new one, the lost one
    eventually at "$1" invite server -replaces "$3"
    grep chancery-invite last | set_up "$2" join
    start "$2"
    eventually lacks "^$3 " at "$2" cluster members
    eventually has_voters "$1"
}
has_copy() { chancery audit trace "$2" -dir "$1"/chancery.data/audit/peer-copies; }
is_archived() { at "$1" audit archive archive && prints '^OK' chancery audit verify archive; }
reports() { at "$1" cluster status | grep "$2"; }

lost_servers() {
    first
    two_more
    verifies 3 payroll
    eventually has_copy 1 svid/svid.pem
    lose 3
    # It is still a member, so its last events may be missing.
    refuses 'minted_x509_svid on node 3' at 2 audit trace svid/svid.pem
    grep 'come from the copy on node 1' out
    refuses "except for another server's copy; add" chancery audit verify 1 2

    replace 2 4 3
    prints 'minted_x509_svid on node 3' at 4 audit trace svid/svid.pem
    prints "node 3 was removed; its events come from another server's copy" at 4 audit search -spiffeID "$S/payroll"
    [ "$(grep -c minted_x509_svid out)" = 1 ]
    eventually prints '^3 +issuance +1 +2 ' chancery audit verify 1 2 4
    eventually at 4 audit archive archive
    prints 'minted_x509_svid on node 3' chancery audit trace svid/svid.pem -dir archive/*/node-3
    eventually is_archived 4

    # The copy outlives the server that made it.
    eventually has_copy 2 svid/svid.pem
    lose 1
    replace 2 5 1
    prints 'minted_x509_svid on node 3' at 5 audit trace svid/svid.pem
}

has_all_svids() {
    at 2 audit archive "$1" && prints . chancery audit search -dir "$1" -event minted_x509_svid &&
        [ "$(grep -oE " id=$S/[a-z]+" out | tr -d '\n')" = " id=$S/before id=$S/payroll id=$S/after" ]
}

older_disk() {
    first
    two_more
    verifies 3 before
    eventually at 2 audit archive earlier
    stop 3
    cp -a 3 snapshot
    start 3
    eventually verifies 3 payroll
    cp svid/svid.pem payroll.pem
    eventually has_copy 1 payroll.pem
    lose 3
    mv snapshot 3
    start 3
    eventually verifies 3 after
    eventually has_copy 1 svid/svid.pem

    eventually prints 'minted_x509_svid on node 3' at 2 audit trace payroll.pem
    eventually prints 'node 3, issuance log: the server has lost events.*copy on node 1' at 2 audit search -event minted_x509_svid
    [ "$(grep -oE " id=$S/[a-z]+" out | tr -d '\n')" = " id=$S/before id=$S/payroll id=$S/after" ]
    prints 'can lack the last ones' at 2 audit search -spiffeID "$S/unknown"
    grep 'No events match' out
    eventually prints "$S/payroll" at 2 audit export -log issuance -cursor cursor
    lacks "$S/payroll|has lost events" at 2 audit export -log issuance -cursor cursor

    eventually refuses 'audit_events_lost' at 2 status -check
    grep 'node 3 has lost events' out
    for folder in earlier new; do eventually has_all_svids "$folder"; done
    # The copy is out of reach while this archive passes the lost events.
    stop 1
    eventually refuses 'node 1 did not answer' at 2 audit archive passed
    start 1
    eventually refuses 'node 3, issuance log: .*only the copy on node 1 has.*new folder' at 2 audit archive passed
}

# The server writes nothing more to these two logs. One of them is empty on the older disk.
quiet_older_disk() {
    first
    two_more
    verifies 3 before
    stop 3
    cp -a 3 snapshot
    start 3
    eventually verifies 3 payroll
    fails at 3 localauthority x509 activate -authorityID unknown
    eventually has_copy 1 svid/svid.pem
    eventually prints 'node 3 ' chancery audit search -log refusals -dir 1/chancery.data/audit/peer-copies
    lose 3
    mv snapshot 3
    start 3

    eventually prints 'node 3, issuance log: the server has lost events' at 2 audit search -log issuance
    grep "id=$S/payroll" out
    eventually prints 'node 3, refusals log: the server has lost events' at 2 audit search -log refusals
}

stop_right_after_signing() {
    first
    two_more
    verifies 3 first
    eventually has_copy 1 svid/svid.pem
    at 3 x509 mint -spiffeID "$S/last" -write svid
    stop 3
    rm -r 3
    eventually has_copy 1 svid/svid.pem
}

holder_is_down() {
    first
    two_more
    stop 1
    mkdir svid
    eventually at 3 x509 mint -spiffeID "$S/payroll" -write svid
    eventually has_copy 2 svid/svid.pem
}

crash_after_withdrawals() {
    first
    for n in 1 2 3; do
        at 1 entry create -entryID "web-$n" -parentID "$S/host" -spiffeID "$S/web-$n" -selector unix:uid:7
        at 1 lock -spiffeID "$S/web-$n" -reason test
        at 1 entry delete -entryID "web-$n"
        kill -9 "${PID[1]}"
        stop 1
        prints "entry web-$n deleted" chancery audit search -dir 1 -log admin
        fails grep -E 'UNSIGNED (entry|lock) ' out
        start 1
    done
}

sudo_names_the_login() {
    first
    # `sudo` changes the user, and leaves the login UID that `login` or `sshd` has set.
    (echo 1234 >/proc/self/loginuid; at 1 entry create -entryID web -parentID "$S/host" -spiffeID "$S/web" -selector a:b)
    at 1 entry delete -entryID web
    prints 'entry web created by uid:0 \(logged in as uid:1234\)' at 1 audit search -actor 1234
    fails grep deleted out
}

# Three servers on disks of their own, each with a reserve of 2 MiB for the log, and the host `web`.
# The store takes writes down to 16 MiB, and the log uses its reserve below 24 MiB.
on_small_disks() {
    echo 'audit = { reserve_mib = 2, to_log = false }' >>extra
    for n in 1 2 3; do mkdir "$n"; mount -t tmpfs -o size=256m,mode=700 none "$n"; done
    first
    two_more
    host 1 web ""
    mkdir received
}
leave_free() { # the server, MiB
    rm -f "$1/filler"
    fallocate -l $(($(df --output=avail -B1 "$1" | tail -n 1) - $2 * 1024 * 1024)) "$1/filler"
}
# Like a program that takes every block that becomes free.
fill() { cat /dev/zero >>"$1/filler" 2>/dev/null || true; }
# Saves a new token of the workload. The long audience uses up the reserve quickly.
fetch_token() {
    chancery-agent api fetch jwt -audience "$RANDOM$RANDOM$(printf "%0${1:-1}d" 0)" -timeout 5s \
        -socketPath web/public/api.sock >token && grep -o 'eyJ[^ "]*' token | head -n 1 >"received/$RANDOM$RANDOM"
}
fetch_certificate() {
    at 1 entry create -parentID "$S/web" -spiffeID "$S/job-$1" -selector "unix:uid:$UID"
    eventually prints "job-$1\$" chancery-agent api fetch x509 -socketPath web/public/api.sock -write web
}
use_up_reserve() {
    for _ in $(seq 200); do at "$1" jwt mint -spiffeID "$S/minted" -audience "$(printf %015000d 0)" >/dev/null || break; done
    refuses 'cannot write its audit log' at "$1" jwt mint -spiffeID "$S/minted" -audience db
}
all_are_in_the_log() {
    for file in received/* web/svid.*.pem; do prints 'workload_(jwt|x509)_svid on node' at 1 audit trace "$file"; done
    lacks segments_deleted at 1 audit search -event segments_deleted
    eventually chancery audit verify 1 2 3
}

one_full_disk() {
    on_small_disks
    leave_free 3 20
    eventually reports 1 audit_disk_low
    # Server 3 has no room for its copy of the log of server 2, so server 1 keeps it.
    verifies 2 payroll
    eventually has_copy 1 svid/svid.pem
    use_up_reserve 3
    eventually reports 1 audit_failing
    for n in $(seq 12); do fetch_token; fetch_certificate "$n"; done
    rm 3/filler
    eventually at 3 jwt mint -spiffeID "$S/minted" -audience db
    all_are_in_the_log
    eventually lacks audit_ at 1 cluster status
}

all_full_disks() {
    on_small_disks
    # Without a free block, the reserve still takes the events, and the record of who holds tokens.
    for _ in $(seq 20); do
        for n in 1 2 3; do fill "$n"; done
        fetch_token
    done
    eventually reports 1 audit_disk_low
    lacks 'no SVIDs to workloads' at 1 cluster status

    # With room for the store alone, only workloads are refused.
    for n in 1 2 3; do leave_free "$n" 22; done
    eventually fetch_certificate 1
    for _ in $(seq 500); do fetch_token 15000 || break; done
    for n in 1 2 3; do use_up_reserve "$n"; done
    fails fetch_token
    prints '"ready": ?true' at 1 cluster status -output json
    at 1 invite host db | chancery-agent join -dir db
    run_agent db
    eventually prints 'agent_svid .*host=db' at 1 audit search -event agent_svid
    at 1 invite admin alice | as alice login -invitation
    as alice lock -host db -reason test
    prints db as alice lock list
    at 2 localauthority jwt prepare

    for n in 1 2 3; do rm "$n/filler"; done
    eventually fetch_token
    fetch_certificate 2
    all_are_in_the_log
    eventually lacks audit_ at 1 cluster status
    [ "$(du -m 1/chancery.data/audit/reserve | cut -f 1)" = 2 ]
}

"$1"

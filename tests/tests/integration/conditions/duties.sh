# shellcheck shell=bash
# The scenarios of duties.rs.
# shellcheck disable=SC2016,SC2119,SC2317 # Backticks are part of messages. The helpers call functions by name, and their arguments are optional.
set -u
# shellcheck source=tests/tests/integration/scenario.sh
. "$(dirname "$0")/../scenario.sh"

get() { { printf 'GET %s HTTP/1.1\r\nHost: a\r\n\r\n' "$3" >&3 && cat <&3; } 3<>"/dev/tcp/$1/$2"; } # an IP address, a port, a path
scrape() { get "${2:-127.0.0.1}" $((PORT + 3 * $1 + 2)) /metrics; }
crash() { kill -9 "${PID[$1]}"; wait "${PID[$1]}" || true; unset "PID[$1]"; }
# Runs the command of the last output that begins with these words, on server 1.
follow_remedy() {
    local words
    read -ra words < <(grep -oE "\`chancery $1[^\`]*" out | head -n 1)
    at 1 "${words[@]:1}" "${@:2}"
}
# Whether the servers have recorded the presence of hosts so many times.
has_recorded() {
    local n
    for n in 1 2 3; do scrape "$n"; done | awk -v wanted="$1" '/^chancery_proposals_total.*set_presence.*"applied"/ { sum += $2 } END { exit sum < wanted }'
}

hosts() {
    first; two_more
    host 1 early ''; eventually has_recorded 1
    # No server remembers this host.
    for name in 1 2 3 early; do crash "$name"; done
    for n in 1 2 3; do launch "$n"; done
    for n in 1 2 3; do eventually at "$n" healthcheck; done
    host 2 late ''; eventually has_recorded 1
    crash late
    host 3 sick ''
    kill -STOP "${PID[sick]}"; rm sick/public/api.sock; mkdir sick/public/api.sock; kill -CONT "${PID[sick]}"

    eventually refuses 'these hosts report socket_lost: sick$' at 1 status -check
    eventually refuses '2 hosts are offline, .*: early, late$' at 1 status -check
    eventually prints 'chancery_hosts_silent 2' scrape 3
    grep -x 'chancery_hosts 3' out
    eventually prints 'chancery_condition\{name="hosts_silent",severity="warning"\} 1' scrape 2
    [ "$(at 1 host list -silent | awk 'NR > 1 { print $1 }' | xargs)" = 'early late' ]

    rmdir sick/public/api.sock
    run_agent late
    eventually prints 'host early is offline' at 1 status
    follow_remedy 'host remove' -yes
    is_well 1
}

hsm_backup() {
    mkdir tokens
    echo "directories.tokendir = $PWD/tokens" >softhsm2.conf
    export SOFTHSM2_CONF=$PWD/softhsm2.conf
    echo 123456 >pin
    softhsm2-util --init-token --free --label ca --pin 123456 --so-pin 654321
    first -hsm "pkcs11:token=ca?module-path=$MODULE" -pinFile pin
    eventually prints 'HSM backup +: none confirmed for 2 CA keys' at 1 status
    refuses 'no authority with this ID' at 1 hsm confirm-backup -authorityID 00
    at 1 hsm confirm-backup
    lacks 'HSM backup' at 1 status

    at 1 localauthority x509 prepare
    eventually refuses 'hsm_backup_missing' at 1 status -check
    cp out before
    # This key is newer than the backup that the remedy confirms.
    at 1 localauthority jwt prepare
    cp before out
    follow_remedy 'hsm confirm-backup -authorityID' | grep 'still need one: 1'
    at 1 hsm confirm-backup
    is_well 1
    eventually prints hsm_backup_up_to at 1 audit search -output json
}

leftovers() {
    local old new
    first
    refuses 'no CA key is in an HSM' at 1 hsm confirm-backup
    is_well 1
    cp 1/chancery.toml good
    sed -i '1a log_level = "hunter2"' 1/chancery.toml
    eventually refuses 'node 1 could not start again with .*chancery.toml$' at 1 status -check
    lacks hunter2 at 1 status -output json
    sed '/^\[metrics\]/,/^$/s/127.0.0.1/192.0.2.1/' good >1/chancery.toml
    eventually prints 'could not start again .*metrics.address: .*address of this machine' at 1 status
    sed '/^data_dir/s/"$/-typo"/' good >1/chancery.toml
    eventually prints 'could not start again .*data_dir: .*-typo does not have the data of this server' at 1 status
    sed 's/chancery.keys"/typo"/' good >1/chancery.toml
    eventually prints 'could not start again .*keys.disk.directory: .*typo does not have the CA keys' at 1 status
    echo 'not the passphrase of these keys' >1/other
    sed 's/chancery.keys-passphrase"/other"/' good >1/chancery.toml
    eventually prints 'could not start again .*keys.disk.passphrase_file: ' at 1 status
    cp good 1/chancery.toml
    is_well 1

    old=$(at 1 localauthority x509 show | awk '/Authority ID/ && !seen++ { print $3 }')
    new=$(at 1 localauthority x509 prepare | awk '/Authority ID/ && !seen++ { print $3 }')
    eventually at 1 localauthority x509 activate -authorityID "$new"
    at 1 localauthority x509 taint -authorityID "$old"
    eventually refuses "authority $old is tainted, but trusted" at 1 status -check
    eventually follow_remedy localauthority
    is_well 1

    mkdir backups
    eventually chancery backup full -config 1/chancery.toml -directory backups
    stop 1
    set_up 2 init -restore backups/*.age -recoveryKeyFile 1.recovery-key -acceptIncompleteLog
    start 2
    eventually refuses 'node [0-9]+ still has /.*/1.recovery-key' at 2 status -check
    rm 1.recovery-key
    eventually lacks recovery_key_on_server at 2 status
}

metrics() {
    first
    at 1 invite server | set_up 2 join
    start 2
    sed -i '/^\[metrics\]/,/^$/s/127.0.0.1/0.0.0.0/' 1/chancery.toml
    stop 1; start 1
    eventually prints chancery_ready scrape 1 127.0.0.2
    prints '200 OK' get 127.0.0.1 $((PORT + 5)) /live
    prints '404' get 127.0.0.2 $((PORT + 5)) /live
    eventually prints 'node 2 has no \[metrics\] address that another machine can reach' at 1 status
    sed -i '/^\[metrics\]/,/^$/s/127.0.0.1/0.0.0.0/' 2/chancery.toml
    stop 2; start 2
    eventually lacks listener_missing at 1 status

    at 1 invite server | set_up 3 join
    start 3
    eventually prints chancery_ready scrape 3 127.0.0.2

    at 1 invite host web | chancery-agent join -dir web
    printf "[metrics]\naddress = '0.0.0.0:%s'\n[health]\naddress = '127.0.0.1:%s'\n" "$PORT" "$PORT" >>web/agent.toml
    run_agent web
    eventually prints chancery_agent_build_info get 127.0.0.2 "$PORT" /metrics
    prints '200 OK' get 127.0.0.1 "$PORT" /live
    prints '404' get 127.0.0.2 "$PORT" /live
}

quorum() {
    first
    prints 'Redundancy +: no server may fail' at 1 status
    refuses 'healthy member' set_up 1 init -trustDomain other.org
    fails grep set-aside out
    two_more
    eventually prints 'Redundancy +: 1 server may fail' at 2 status
    eventually prints 'chancery_failure_tolerance 1' scrape 2

    stop 3
    eventually prints 'Redundancy +: no server may fail' at 1 status
    eventually prints 'invite server -replaces 3' at 1 status
    refuses 'needed for the quorum.*1 of 3 voters' chancery set-aside -dir 2 -yes
    grep 'start or replace node 3' out
    stop 2
    refuses 'needed for the quorum.*1 of 3 voters' chancery set-aside -dir 2 -yes
    start 2
    chancery set-aside -dir 3 -yes
    # Without a server that runs, no quorum is left to lose.
    stop 1; stop 2
    chancery set-aside -dir 2 -yes
}

journal() {
    local stream
    set_up 1 init -trustDomain example.org
    touch 1.log web.log
    stream=$(stat -c %d:%i 1.log)
    JOURNAL_STREAM=$stream start 1
    grep -E '^<6>.* INFO ' 1.log
    at 1 invite host web | chancery-agent join -dir web
    JOURNAL_STREAM=$(stat -c %d:%i web.log) run_agent web
    eventually grep -E '^<6>.*serving the Workload API' web.log
    stop 1
    eventually grep -E '^<4>.* WARN ' web.log
    fails grep -v '^<[3467]>' 1.log web.log

    echo 'wrong = 1' >>1/chancery.toml
    JOURNAL_STREAM=$stream fails chancery run -config 1/chancery.toml 2>>1.log
    grep '^<3>Error: ' 1.log
    # The variable names another file.
    JOURNAL_STREAM=$stream refuses '^Error: ' chancery run -config 1/chancery.toml
}

"$1"

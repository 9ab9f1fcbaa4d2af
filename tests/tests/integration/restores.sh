# shellcheck shell=bash
# The scenarios of restores.rs.
# shellcheck source=tests/tests/integration/scenario.sh
source "$(dirname "$0")/scenario.sh"

fetch() { chancery-agent api fetch x509 -socketPath "$1/public/api.sock"; }
entry() { at 1 entry create -entryID "$1" -parentID "$S/web" -spiffeID "$S/$1" -selector "unix:uid:$UID" "${@:2}"; }
save() { mkdir -p "$1" && chancery backup full -config 1/chancery.toml -directory "$1"; }
restore() { chancery backup restore -config 1/chancery.toml -recoveryKeyFile key "$@"; }
restore_on() { set_up "$1" init -restore backups/*.age -recoveryKeyFile key "${@:2}"; }
leave() { stop 1 && chancery cluster rejoin -config 1/chancery.toml -yes; }
authority() { at 1 localauthority x509 show | awk -v title="$1" '$0 ~ "^" title { found = 1 } found && /Authority ID/ { print $3; exit }'; }
begin() { first -recoveryKeyFile key && host 1 web ''; }
cluster_id() { at "$1" cluster status -output json | grep -oP '"cluster_id": ?"\K[^"]+' | sed -n 1p; }
# Replaces the section [recovery] of a server.
section() { # the server, the cluster, more lines
    local own="'127.0.0.1:$((PORT + 3 * $1 + 1))'"
    sed -i '/^\[cluster\]/,/^$/d; /^\[recovery\]/,$d' "$1/chancery.toml"
    printf '%s\n' '[cluster]' "peers = [$own]" '' '[recovery]' "cluster_id = '$2'" "node = $own" "${@:3}" >>"$1/chancery.toml"
}
run() { timeout 100 chancery run -config "$1/chancery.toml"; }
# The backup has the next CA as prepared. It signs afterwards, and the host renews under it.
save_and_change_ca() {
    at 1 localauthority x509 prepare
    local old next
    old=$(authority Active) next=$(authority Prepared)
    save backups
    eventually at 1 localauthority x509 activate -authorityID "$next"
    at 1 localauthority x509 taint -authorityID "$old"
    eventually at 1 localauthority x509 revoke -authorityID "$old"
}

withdrawals() {
    begin
    host 1 old ''
    for name in deleted again moved; do entry "$name"; done
    entry narrowed -admin -dns a.test -dns b.test
    at 1 role bind administrator -spiffeID "$S/deployer" -all
    at 1 swarm create research -audience db -audience mail
    at 1 department create shop -dnsSuffix shop.test
    at 1 department create gone
    at 1 bundle show | at 1 bundle set -id spiffe://partner.test
    save_and_change_ca

    at 1 entry delete -entryID deleted
    at 1 entry delete -entryID again
    at 1 entry create -parentID "$S/web" -spiffeID "$S/again" -selector "unix:uid:$UID"
    at 1 entry update -entryID moved -parentID "$S/web" -spiffeID "$S/moved" -selector unix:uid:4711
    at 1 entry update -entryID narrowed -parentID "$S/web" -spiffeID "$S/narrowed" -selector "unix:uid:$UID" -dns b.test -dns c.test -x509SVIDTTL 600
    entry newer
    stop old
    at 1 agent evict -spiffeID old
    at 1 role unbind administrator -spiffeID "$S/deployer" -all
    at 1 swarm revoke research -unknown -task rogue
    at 1 swarm update research -audience db
    at 1 department update shop -dnsSuffix till.shop.test
    at 1 department delete gone
    at 1 bundle delete -id spiffe://partner.test
    refuses 'still runs with a quorum' restore -file backups/*.age -dryRun
    leave

    restore -file backups/*.age -dryRun 2>preview
    restore -file backups/*.age 2>report
    diff <(sed 1d preview) report
    grep -A9 'are lost' report | grep "entry newer for $S/newer"
    grep -A9 'are lost' report | grep 'entry moved'
    prints 'restored from that backup already' restore -file backups/*.age
    start 1
    run_agent old
    eventually is_signed_for web
    eventually lacks '/(deleted|moved|newer)$' fetch web
    prints '/again$' fetch web
    prints 'b\.test' at 1 entry show -entryID narrowed
    prints 'X509-SVID TTL *: 600' at 1 entry show -entryID narrowed
    lacks 'Admin|[ac]\.test' at 1 entry show -entryID narrowed
    fails is_signed_for old
    lacks deployer at 1 role list
    fails at 1 swarm mint research -task rogue -kind jwt -audience db
    fails at 1 swarm mint research -task other -kind jwt -audience mail
    at 1 swarm mint research -task other -kind jwt -audience db
    prints 'till\.shop\.test' at 1 department show shop
    lacks gone at 1 department list
    lacks partner at 1 bundle list
}

mistake() {
    begin
    for name in meant mistaken; do entry "$name"; done
    save_and_change_ca
    at 1 entry delete -entryID meant
    local from
    from=$(date -u +%FT%T.%NZ)
    at 1 entry delete -entryID mistaken
    leave
    refuses 'no later change matches' restore -file backups/*.age -undoFrom "$from" -undoActor somebody
    refuses 'begins earlier' restore -file backups/*.age -undoFrom 2020-01-01
    restore -file backups/*.age -skipReplay
    refuses 'cluster rejoin -config 1/chancery.toml -yes' restore -file backups/*.age -undoFrom "$from"
    chancery cluster rejoin -config 1/chancery.toml -yes
    prints 'uid:[0-9]+ deleted entry mistaken' restore -file backups/*.age -undoFrom "$from"
    prints already restore -file backups/*.age -undoFrom "$from"
    refuses 'with -undoFrom .*, and this command is without options' restore -file backups/*.age
    start 1
    eventually prints '/mistaken$' fetch web
    lacks '/meant$' fetch web
}

repeated() {
    begin
    entry doomed
    save_and_change_ca
    eventually at 1 audit archive archive
    at 1 entry delete -entryID doomed
    stop 1
    local aside=(chancery set-aside -dir 2 -yes)

    restore_on 2 -drill
    prints 'This is a drill' restore_on 2 -drill
    refuses 'with -drill, and this command is without options' restore_on 2
    grep "chancery set-aside -dir '.*2' -yes" out
    "${aside[@]}"

    prints 'first run .chancery set-aside' restore_on 2 -acceptIncompleteLog
    refuses 'this command is with -drill' restore_on 2 -drill
    refuses 'this command is with -auditArchive' restore_on 2 -auditArchive archive
    "${aside[@]}"

    lacks doomed restore_on 2 -auditArchive archive
    # As if it was interrupted before its last file.
    rm 2/chancery.toml
    refuses set-aside restore_on 2
    prints already restore_on 2 -auditArchive archive
    prints already restore_on 2 -auditArchive "$PWD/archive/"
    cp -r 1/chancery.data/audit archive/later
    refuses 'before the archive had the latest events of node 1' restore_on 2 -auditArchive archive
    "${aside[@]}"

    prints 'deleted entry doomed' restore_on 2 -auditArchive archive
    start 2
    lacks doomed at 2 entry show
    eventually at 2 audit archive archive
    prints already restore_on 2 -auditArchive archive
}

no_later_log() {
    begin
    eventually at 1 audit archive stale
    save backups
    at 1 backup save -file state.backup
    at 1 lock -host web -reason stolen
    stop 1
    mv 1/chancery.data lost
    local why='no audit log from after the backup'
    refuses "$why" restore -file state.backup
    refuses "$why" restore -file backups/*.age
    refuses "$why" restore_on 2 -dryRun
    refuses "$why" restore_on 2 -auditArchive stale
    test ! -e 2/chancery.toml
    prints 'locked spiffe' restore_on 2 -auditArchive lost/audit -dryRun
    restore_on 2 -drill

    prints 'no verified audit log' restore -file backups/*.age -acceptIncompleteLog
    start 1
    eventually is_signed_for web
}

has_no_quorum() { rm -f fresh.backup && refuses staleOK at 1 backup save -file fresh.backup; }
has_signed_backup_event() {
    prints '"event":"backup' chancery audit search -dir 1/chancery.data/audit -log admin -limit 0 -output json && ! grep -q '"unsigned"' out
}

# Without a quorum, the state is older than the last events of the log in the backup.
log_of_the_backup() {
    first -recoveryKeyFile key
    two_more
    stop 2
    stop 3
    eventually has_no_quorum
    at 1 backup save -staleOK -file state.backup
    eventually has_signed_backup_event
    mkdir backups
    chancery backup full -staleOK -config 1/chancery.toml -directory backups
    stop 1

    restore_on 4 -acceptIncompleteLog
    start 4
    eventually test -e 4/chancery.data/restored-audit/copied
    stop 4
    chancery set-aside -dir 4 -yes
    refuses 'no audit log from after the backup' restore_on 4
    restore_on 4 -auditArchive 1/chancery.data/audit -dryRun
}

second_restore() {
    begin
    save backups
    leave
    restore -file backups/*.age
    start 1
    at 1 lock -host web -reason stolen
    stop 1

    # Another machine has no key of the cluster in between.
    cp -a 1/chancery.data/audit copy
    refuses 'could give back access' restore_on 2 -auditArchive copy -dryRun
    refuses 'acceptIncompleteLog' restore_on 2 -auditArchive copy
    grep 'created lock' out
    prints 'lock -host .*not verified' restore_on 2 -auditArchive copy -acceptIncompleteLog

    # What happens in a drill does not count.
    chancery set-aside -dir 1 -yes
    restore_on 1 -drill
    start 1
    at 1 unlock -host web
    stop 1
    chancery set-aside -dir 1 -yes
    prints 'locked spiffe' restore_on 1
    start 1
    prints stolen at 1 lock list
    fails is_signed_for web
}

refreshed_copy() {
    begin
    save backups
    mkdir copy
    # Frozen, because the server deletes files while it runs.
    kill -STOP "${PID[1]}"
    cp -a 1/chancery.data/audit/admin copy
    kill -CONT "${PID[1]}"
    at 1 lock -host web -reason stolen
    stop 1
    cp -a 1/chancery.data/audit/admin copy
    prints 'locked spiffe' restore_on 2 -auditArchive copy -dryRun

    rm -r copy/admin/*/tile/entries/*.p
    refuses 'events differ from what the node signed' restore_on 2 -auditArchive copy -dryRun
    refuses 'acceptIncompleteLog' restore_on 2 -auditArchive copy
    prints 'warning: audit log' restore_on 2 -auditArchive copy -acceptIncompleteLog
}

set_aside_and_new_key() {
    begin
    chancery backup recovery-key -writerKeyFile replaced.writer -file key
    local replaced
    replaced=$(grep -oP 'recovery key \K\w+' key)
    save_and_change_ca
    at 1 lock -host web -reason stolen
    chancery backup recovery-key -replace -config 1/chancery.toml -file current
    stop 1
    chancery set-aside -dir 1 -yes
    touch backups/chancery-99990101T000000Z-a.backup
    refuses 'was replaced later' restore_on 1
    grep 'A newer backup lies beside it: chancery-9999' out
    refuses 'was replaced too' restore_on 1 -newRecoveryKeyFile key
    prints 'locked spiffe' restore_on 1 -newRecoveryKeyFile current
    start 1
    prints stolen at 1 lock list
    save later
    fails chancery backup verify -file later/*.age -recoveryKeyFile key
    chancery backup verify -file later/*.age -recoveryKeyFile current

    # As in the chart, where a Secret still has the replaced key.
    local cluster old=(backups/*.age) new=(later/*.age)
    printf '%s\n' '[backup]' "key_file = '$PWD/replaced.writer'" >>1/chancery.toml
    cluster=$(cluster_id 1)
    stop 1
    rm 1/chancery.data/full-backup/key
    local settings=("backup_file = '$PWD/${old[0]}'" "recovery_key_file = '$PWD/key'" 'accept_new_roots = true')
    section 1 "$cluster" "${settings[@]}"
    refuses 'was replaced later.*new_recovery_key_file' run 1
    section 1 "$cluster" "${settings[@]}" "new_recovery_key_file = '$PWD/current'"
    : >1.log
    start 1
    writes_for_current_key 1

    # On an empty volume, only the backup shows that its key is the newer one.
    stop 1
    rm -r 1/chancery.data/*
    section 1 "$cluster" "backup_file = '$PWD/${new[0]}'" "recovery_key_file = '$PWD/current'"
    refuses 'no audit log from after the backup' run 1
    echo 'accept_incomplete_log = true' >>1/chancery.toml
    start 1
    at 1 invite server | set_up 2 join
    printf '%s\n' '[backup]' "key_file = '$PWD/replaced.writer'" >>2/chancery.toml
    start 2
    writes_for_current_key 2
    fails grep "event=.recovery_key.*$replaced" 1.log 2.log
}
writes_for_current_key() {
    eventually grep -q 'event=.recovery_key' "$1.log"
    mkdir "by-$1"
    chancery backup full -config "$1/chancery.toml" -directory "by-$1"
    chancery backup verify -file "by-$1"/*.age -recoveryKeyFile current
}

beside_the_cluster() {
    begin
    two_more
    save_and_change_ca
    at 1 bundle show >bundle.pem
    stop 3
    eventually entry later
    refuses 'still runs with a quorum' chancery cluster recover -config 3/chancery.toml -yes
    refuses 'still runs with a quorum' restore_on 4
    local running
    running=$(grep -oP -- '-stolenCluster \K[0-9a-f-]+' out)
    restore_on 4 -stolenCluster "$running" -acceptIncompleteLog -dryRun

    restore_on 4 -drill
    start 4
    prints "$S/web" at 4 entry show
    mkdir svid
    at 4 x509 mint -spiffeID "$S/drill" -write svid
    fails openssl verify -CAfile bundle.pem -untrusted svid/svid.pem svid/svid.pem
    roots 4 1
    prints 'no recovery key' at 4 status

    stop 4
    section 3 "$running"
    refuses 'still runs with a quorum.*stolen_cluster' run 3
    section 3 "$running" "stolen_cluster = '$running'"
    start 3
    # Without a quorum, server 1 finds the new cluster at the address of a member.
    at 1 healthcheck
    stop 2
    eventually grep "cluster $running, which was restored or recovered as cluster $(cluster_id 3)" 1.log
    fails wait "${PID[1]}"
    stop 3
    chancery cluster recover -config 2/chancery.toml -yes
}

lost_keys() {
    begin
    cp -a 1/chancery.keys older
    at 1 rotate -kind x509
    local cluster
    cluster=$(cluster_id 1)
    at 1 backup save -file state.backup
    at 1 bundle show >bundle.pem
    stop 1
    rm 1/chancery.keys/*.key
    launch 1
    eventually refuses root_key_lost at 1 status -check
    cmp bundle.pem <(at 1 bundle show)
    stop 1
    refuses 'Nothing was changed.*-acceptNewRoots' chancery cluster recover -config 1/chancery.toml -yes
    section 1 "$cluster"
    refuses 'Nothing was changed.*accept_new_roots' run 1
    chancery cluster rejoin -config 1/chancery.toml -yes
    refuses 'acceptNewRoots' restore -file state.backup

    # The key of the former root is enough, because hosts still trust it.
    rm -f 1/chancery.keys/*.key
    cp older/*.key 1/chancery.keys
    restore -file state.backup
    start 1
    mkdir svid
    at 1 x509 mint -spiffeID "$S/after" -write svid
    openssl verify -CAfile bundle.pem -untrusted svid/svid.pem svid/svid.pem
    at 1 agent allow-returns
    eventually is_signed_for web
}

# As in Kubernetes, when the volumes outlast the Secret with the passphrase.
lost_passphrase() {
    begin
    local cluster
    cluster=$(cluster_id 1)
    save backups
    stop 1
    cp -a 1/chancery.keys older
    openssl rand -hex 32 >"$(grep -oP 'passphrase_file = .\K[^"'"'"']+' 1/chancery.toml)"
    refuses 'passphrase does not open it.*restore a full backup' run 1
    section 1 "$cluster"
    refuses 'Nothing was changed.*accept_new_roots' run 1
    diff -r older 1/chancery.keys

    section 1 "$cluster" "backup_file = '$(echo "$PWD"/backups/*.age)'" "recovery_key_file = '$PWD/key'"
    start 1
    diff -r older 1/chancery.keys.set-aside-1
    eventually is_signed_for web
}

new_root_on_request() {
    first
    stop 1
    rm 1/chancery.keys/*.key
    launch 1
    eventually refuses root_key_lost at 1 status -check
    at 1 rotate -kind x509
    verifies 1 after
}

own_backups() {
    echo "backup.directory = '$PWD/backups'" >>extra
    begin
    entry doomed
    eventually prints 'Last backup.*complete' at 1 status
    at 1 entry delete -entryID doomed
    eventually prints 'lacks the latest' at 1 status
    eventually compgen -G 'backups/*-extra-*.age'
    chancery backup verify -file backups/*-extra-*.age -recoveryKeyFile key
    stop 1
    rm -r 1
    set_up 1 init -restore backups/*-extra-*.age -recoveryKeyFile key -acceptIncompleteLog
    grep -rq '"name":"doomed"' 1/chancery.data/restored-audit
    start 1
    lacks doomed at 1 entry show
    prints 'deleted by' at 1 audit search -entry doomed -log admin
}

per_node() {
    echo 'issuance.authority_scope = "per-node"' >>extra
    withdrawals
}

# As with the package: root types the commands, and another user runs the server.
server_of_another_user() {
    begin
    save backups
    leave
    keys=$(sed -n 's/^directory = "\(.*\)"/\1/p' 1/chancery.toml)
    rm "$keys"/*.key
    chown -R 70001:70001 1/chancery.data "$keys"
    chancery init -restore backups/*.age -config 1/chancery.toml -recoveryKeyFile key
    [ -d 1/chancery.data/restored-audit ]
    lacks . find 1/chancery.data "$keys" -user root

    chmod 755 . && mkdir -m 755 bin && install "$BIN/chancery" bin
    chown -R --from=root 70001:70001 1
    local as_server=(setpriv --reuid 70001 --regid 70001 --clear-groups bin/chancery) socket=(-socketPath "$PWD/1/admin.sock")
    "${as_server[@]}" run -config 1/chancery.toml >>1.log 2>&1 </dev/null & PID[1]=$!
    eventually "${as_server[@]}" agent allow-returns "${socket[@]}"
    eventually is_signed_for web
    eventually prints 'node 1 +entry .* created' "${as_server[@]}" audit search -log admin -limit 0 "${socket[@]}"
    lacks audit_copy_failing "${as_server[@]}" status "${socket[@]}"
}

"$1"

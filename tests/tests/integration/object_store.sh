# shellcheck shell=bash
# The scenarios of object_store.rs. They run in a network of their own.
[ -n "${WEED:-}" ] || WEED=$("$(dirname "$0")/../../../scripts/seaweedfs") exec unshare --net bash "$0" "$@"
# shellcheck source=tests/tests/integration/scenario.sh
source "$(dirname "$0")/scenario.sh"
ip link set lo up
# SeaweedFS names its Unix sockets after its ports, so each scenario needs other ports all the same. It also
# listens 10,000 above each port, which must be below those of the servers.
MASTER=$((2000 + PORT % 7000))
STORE=http://127.0.0.1:$((MASTER + 1))/backups/chancery
export AWS_ACCESS_KEY_ID=server AWS_SECRET_ACCESS_KEY=server-secret NO_PROXY=127.0.0.1 no_proxy=127.0.0.1
echo "backup.store = '$STORE'" >>extra

reading() { AWS_ACCESS_KEY_ID=operator AWS_SECRET_ACCESS_KEY=operator-secret "$@"; }
verify() { reading chancery backup verify -file "${1:-$STORE}" -recoveryKeyFile key; }
shell() { echo "$1" | timeout 30 "$WEED" shell -master "127.0.0.1:$MASTER"; }
is_after() { [ "$(date +%s)" -gt "$1" ]; }
objects() { shell 'fs.tree /buckets/backups'; }
cluster_id() { at 1 cluster status -output json | grep -oP '"cluster_id": ?"\K[^"]+' | sed -n 1p; }
block_record() { rm -f "$1/chancery.data/full-backup/sent" && mkdir "$1/chancery.data/full-backup/sent"; }
run_store() {
    mkdir -p store
    cat >identities <<'JSON'
{"identities": [
  {"name": "server", "credentials": [{"accessKey": "server", "secretKey": "server-secret"}], "actions": ["Write"]},
  {"name": "operator", "credentials": [{"accessKey": "operator", "secretKey": "operator-secret"}], "actions": ["Read", "List"]}]}
JSON
    "$WEED" server -ip 127.0.0.1 -dir store -s3 -s3.config identities -master.volumeSizeLimitMB 64 -volume.max 100 -master.telemetry=false \
        -master.port "$MASTER" -s3.port $((MASTER + 1)) -filer.port $((MASTER + 2)) -volume.port $((MASTER + 3)) >>store.out 2>&1 & PID[store]=$!
    eventually prints backups shell $'s3.bucket.create -name backups\ns3.bucket.list'
}

all_servers_lost() {
    # A store that cannot be reached delays nothing.
    first -recoveryKeyFile key
    two_more
    host 1 web ''
    host 1 stolen ''
    at 1 entry create -entryID doomed -parentID "$S/web" -spiffeID "$S/doomed" -selector "unix:uid:$UID"
    local next former
    former=$(cluster_id)
    next=$(at 1 localauthority x509 prepare | awk '/Authority ID/ && !seen++ { print $3 }')
    eventually prints 'the object store has none' at 1 status
    run_store
    eventually prints 'the object store has one from' at 1 status
    eventually prints "Holds.* 3 members" verify
    fails grep -rqF example.org store

    eventually at 1 localauthority x509 activate -authorityID "$next"
    at 1 rekey -spiffeID "$S/web"
    at 1 lock -host stolen -reason test
    at 1 entry delete -entryID doomed
    eventually prints 'deleted entry doomed' verify
    for n in 1 2 3; do kill -9 "${PID[$n]}"; stop "$n"; rm -r "$n"; done

    reading set_up 1 init -restore "$STORE" -recoveryKeyFile key
    start 1
    at 1 agent allow-returns
    eventually is_signed_for web
    lacks doomed at 1 entry show
    fails is_signed_for stolen
    eventually prints "several clusters.*address $STORE/$(cluster_id)" verify
    refuses 'several clusters' reading set_up 2 init -restore "$STORE" -recoveryKeyFile key
    eventually lacks 'another cluster' verify "$STORE/$(cluster_id)"
    prints "newer data, from another cluster: $STORE/$(cluster_id)" verify "$STORE/$former"

    # The former cluster's backup would undo what the restored one has taken away.
    at 1 lock -host web -reason later
    eventually prints 'lock -host .*later.*not verified' verify "$STORE/$former"
    stop 1
    refuses 'created lock' reading set_up 2 init -restore "$STORE/$former" -recoveryKeyFile key
}

stolen_server() {
    run_store
    first -recoveryKeyFile key
    two_more
    at 1 entry create -entryID kept -parentID "$S/web" -spiffeID "$S/kept" -selector unix:uid:1
    eventually prints "Holds.* 3 members" verify
    stop 3
    at 1 lock -server 3 -reason test -confirmServer 2
    eventually prints 'locked-.*-node3-' objects
    eventually prints 'Holds.* 2 members' verify
    lacks 'by node 3' verify

    mkdir old
    chancery backup full -config 1/chancery.toml -directory old
    chancery backup recovery-key -replace -config 1/chancery.toml -file current
    at 1 entry delete -entryID kept
    eventually refuses 'are for the recovery key' verify
    eventually prints '0 entries' reading chancery backup verify -file "$STORE" -recoveryKeyFile current
    stop 1
    stop 2
    refuses 'restore from that address' reading set_up 4 init -restore old/*.age -recoveryKeyFile key
}

# The survivor has missed a deletion. Later the operator finds that the deletion was a mistake.
survivor_and_mistake() {
    run_store
    first -recoveryKeyFile key
    two_more
    at 1 entry create -entryID doomed -parentID "$S/web" -spiffeID "$S/doomed" -selector unix:uid:1
    eventually prints "Holds.* 1 entry.* 3 members" verify
    mkdir old
    # As on a full disk, server 1 cannot record what it has sent.
    eventually block_record 1
    chancery backup full -config 1/chancery.toml -directory old
    eventually fails compgen -G '1/chancery.data/full-backup/outbox_*'
    eventually grep -q 'sending to the object store continues' 1.log
    rmdir 1/chancery.data/full-backup/sent
    eventually test -f 1/chancery.data/full-backup/sent
    stop 3
    local from=$(($(date +%s) + 2))
    eventually is_after "$from"
    eventually at 1 entry delete -entryID doomed
    eventually prints "Holds.* 0 entries" verify
    stop 2
    stop 1
    local recover=(chancery cluster recover -config 3/chancery.toml)
    AWS_SECRET_ACCESS_KEY=wrong refuses 'needs credentials that may read it' "${recover[@]}"
    refuses 'has events that this server lacks' reading "${recover[@]}" -yes
    prints 'deleted entry doomed' reading "${recover[@]}" -yes -recoveryKeyFile key

    rm -r 1 2
    AWS_SECRET_ACCESS_KEY=wrong refuses 'cannot look for later events' set_up 1 init -restore old/*.age -recoveryKeyFile key
    AWS_SECRET_ACCESS_KEY=wrong set_up 1 init -restore old/*.age -recoveryKeyFile key -acceptIncompleteLog -dryRun
    prints 'deleted entry doomed' reading set_up 1 init -restore old/*.age -recoveryKeyFile key -dryRun
    reading set_up 1 init -restore "$STORE" -recoveryKeyFile key -undoFrom "$(date -u -d "@$from" +%FT%TZ)"
    start 1
    prints doomed at 1 entry show
}

retired_root() {
    first -recoveryKeyFile key
    eventually prints 'Last backup.*complete' at 1 status
    refuses 'continues by itself' at 1 rotate -retire -kind x509 -wait 0s
    read -ra resume < <(grep -om1 'rotate -retire -resume [-0-9a-f]*' out)
    eventually prints 'Rotation.*until the object store has a new backup' at 1 status
    roots 1 2
    run_store
    eventually prints 'old keys are revoked' at 1 "${resume[@]}"
    fails grep warning out
    eventually prints "CA key.* $(at 1 localauthority x509 show | awk '/Authority ID/ && !seen++ { print $3 }')" verify
}

"$1"

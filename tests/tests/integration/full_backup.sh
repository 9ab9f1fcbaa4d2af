# shellcheck shell=bash
# The scenarios of full_backup.rs.
set -u
# shellcheck source=tests/tests/integration/scenario.sh
. "$(dirname "$0")/scenario.sh"

full() { mkdir -p "$2" && chancery backup full -config "$1/chancery.toml" -directory "$2"; }
restore() { chancery init -dir new -address 127.0.0.1 -acceptIncompleteLog -restore "$@"; }
signs_under() {
    mkdir -p svid
    at new x509 mint -spiffeID "$S/after" -write svid &&
        openssl verify -CAfile "$1" -untrusted svid/svid.pem svid/svid.pem
}

files() {
    mkdir elsewhere
    openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout /dev/null -out elsewhere/hosts.pem -subj /CN=Hosts
    echo "node_attestors.x509pop.ca_bundle_path = '$PWD/elsewhere/hosts.pem'" >>extra
    mv elsewhere gone
    refuses hosts.pem set_up 1 init -trustDomain example.org -dryRun
    mv gone elsewhere
    lacks AGE-SECRET set_up 1 init -trustDomain example.org
    test "$(stat -c %a 1.recovery-key)" = 600
    mv 1.recovery-key 1/chancery.recovery-key
    start 1
    eventually refuses 'node 1 still has /.*/1/chancery.recovery-key' at 1 status -check
    mv 1/chancery.recovery-key old-key
    eventually lacks recovery_key_on_server at 1 status
    at 1 invite server | set_up 2 join
    start 2
    eventually full 2 first
    chancery backup verify -file first/*.age -recoveryKeyFile old-key

    refuses -replace chancery backup recovery-key -config 1/chancery.toml
    prints 'All servers use' chancery backup recovery-key -config 1/chancery.toml -replace -file key
    eventually refuses 'node 1 still has /.*/key' at 1 status -check
    if grep -rl AGE-SECRET 1 2 ./*.log; then return 1; fi
    refuses 'recovery key' set_up 1 init -trustDomain example.org -recoveryKeyFile old-key
    sed 's/example.org/typo.org/' 2/chancery.toml >typo.toml
    refuses trust_domain chancery backup full -config typo.toml -directory .
    full 2 second
    eventually prints 'Last backup .*node 2; complete' at 1 status
    rm -f 2/chancery.data/full-backup/due
    at 1 lock -unknown -spiffeID "$S/stolen" -reason test
    prints 'lacks the latest authorities, locks' at 1 status
    mv elsewhere gone
    refuses 'incomplete.*hosts.pem' full 2 incomplete
    eventually prints full_backup_missing at 1 status
    refuses incomplete chancery backup verify -file incomplete/*.age -recoveryKeyFile key
    eventually test -e 2/chancery.data/full-backup/due
    mv gone elsewhere
    full 2 newest
    mv newest/*.age backup.age
    at 1 backup save -file state.backup
    at 1 bundle show >before
    stop 1
    refuses 'has no quorum' chancery backup recovery-key -config 2/chancery.toml -replace -file losing-key
    test ! -e losing-key
    stop 2

    chancery cluster rejoin -config 1/chancery.toml -yes
    rm -r 1/chancery.keys
    refuses 'found no usable key' chancery backup restore -config 1/chancery.toml -file state.backup
    mv elsewhere gone
    rm -r 1 2
    head -c -1 backup.age >short.age
    refuses damaged restore short.age -recoveryKeyFile key
    refuses 'does not decrypt' restore backup.age -recoveryKeyFile old-key
    refuses acceptNewRoots restore state.backup
    refuses 'backup verify' chancery backup inspect -file backup.age
    prints 'CA key .* is usable' chancery backup verify -file backup.age -recoveryKeyFile key
    restore backup.age -recoveryKeyFile key -dryRun
    test ! -e new

    lacks Warning restore backup.age -recoveryKeyFile key
    # As if it was interrupted before its last file.
    rm new/chancery.toml
    touch new/chancery.keys/.new-0
    refuses 'without options, and this command is with -skipReplay' restore backup.age -recoveryKeyFile key -skipReplay
    lacks 'Restored cluster' restore backup.age -recoveryKeyFile key
    cmp {new,gone}/hosts.pem
    test ! -e elsewhere
    start new
    prints already restore backup.age -recoveryKeyFile key
    refuses 'healthy member' restore second/*.age -recoveryKeyFile key
    signs_under before
    refuses locked at new x509 mint -spiffeID "$S/stolen"
    full new again
    chancery backup verify -file again/*.age -recoveryKeyFile key
    rm -r new/chancery.keys
    # A file without the CA key must not displace yesterday's.
    earlier=$(echo again/*.age | sed -E 's/chancery-[0-9]{8}/chancery-20200101/')
    mv again/*.age "$earlier"
    refuses 'lacks the key' chancery backup full -config new/chancery.toml -directory again -keep 1
    test -e "$earlier"
    refuses 'CA keys are missing' restore backup.age -recoveryKeyFile key
}

token() {
    echo 'a PIN for tests' >pin
    mkdir tokens
    echo "directories.tokendir = $PWD/tokens" >hsm.conf
    export SOFTHSM2_CONF="$PWD/hsm.conf"
    for label in ca empty; do softhsm2-util --init-token --free --label "$label" --pin "$(cat pin)" --so-pin "$(cat pin)"; done
    empty="pkcs11:token=empty?module-path=$MODULE"
    first -hsm "${empty/empty/ca}" -pinFile pin -recoveryKeyFile key
    at 1 bundle show >before
    eventually prints chancery/ at 1 audit search -log checkpoints -output json
    at 1 backup save -file state.backup
    prints "lacks the HSM's keys" full 1 .
    revoke_root
    stop 1
    prints 'not tried' chancery backup verify -file ./*.age -recoveryKeyFile key
    prints 'is usable' chancery backup verify -file ./*.age -recoveryKeyFile key -pinFile pin
    refuses 'no usable key' chancery backup verify -file ./*.age -recoveryKeyFile key -pinFile pin -hsm "$empty"

    refuses -pinFile restore ./*.age -recoveryKeyFile key </dev/null
    restore ./*.age -recoveryKeyFile key -pinFile pin
    start new
    signs_under before
    stop new
    rm -r new

    # The token still has the revoked key.
    replay=(./*.age -recoveryKeyFile key -pinFile pin -auditArchive 1/chancery.data/audit)
    refuses 'was revoked' restore "${replay[@]}"
    chancery cluster rejoin -config 1/chancery.toml -yes
    prints 'revoked authority' chancery backup restore -config 1/chancery.toml -file state.backup -acceptNewRoots
    start 1
    verifies 1 after
    refuses 'verification failed' openssl verify -CAfile before -untrusted svid/svid.pem svid/svid.pem
    stop 1

    refuses -acceptNewRoots restore ./*.age -recoveryKeyFile key -pinFile pin -hsm "$empty"
    restore ./*.age -recoveryKeyFile key -pinFile pin -hsm "$empty" -acceptNewRoots
    start new
    refuses 'verification failed' signs_under before
    at new bundle show >after
    signs_under after
}

newer_root() {
    local name next
    printf '%s\n' 'issuance.agent_ttl = "6s"' >>extra
    first -recoveryKeyFile key
    refuses 'node 1 .* is running.*-force' at 1 invite server -replaces 1
    refuses 'node 1 .* is running.*-force' at 1 cluster token -replaces 1
    at 1 cluster token -replaces 1 -force
    host 1 web ''
    host 1 db ''
    full 1 .
    next=$(at 1 localauthority x509 prepare | awk '/Authority ID/ && !seen++ { print $3 }')
    eventually at 1 localauthority x509 activate -authorityID "$next"
    # Two renewals, so that the agents have stored an SVID of the new root.
    for name in web db; do eventually is_renewed "$name" "$(($(grep -c 'rotated agent SVID' "$name.log" || true) + 2))"; done
    stop db; stop web; stop 1
    # As agents whose keys are in a key manager.
    rm {web,db}/chancery-agent.data/agent.lasting-key
    eventually is_past $(($(date +%s) + 7))

    rm -r 1
    restore ./*.age -recoveryKeyFile key -port $((PORT + 3))
    ln -s new 1
    start new
    at new agent allow-returns
    run_agent web
    eventually prints 'root that the restored backup lacks' at new status

    # A root that they do not know makes the agents fetch the restored bundle.
    stop web
    revoke_root
    for name in web db; do
        run_agent "$name"
        eventually test -s "$name/chancery-agent.data/agent.earlier-roots.pem"
    done
    stop db
    at new invite host db >invitation
    prints 'This host is' chancery-agent join -dir db <invitation
    sed '1,/END/d' web/chancery-agent.data/agent.earlier-roots.pem >lost.pem
    at new bundle append -path lost.pem
    eventually chancery-agent api fetch x509 -socketPath web/public/api.sock
    eventually test ! -e web/chancery-agent.data/agent.earlier-roots.pem
}
is_renewed() { [ "$(grep -c 'rotated agent SVID' "$1.log")" -ge "$2" ]; }
is_past() { [ "$(date +%s)" -gt "$1" ]; }

# The flag keeps the test valid after the sample's root has expired.
sample() {
    local samples
    samples="$(dirname "$0")/../../samples/full-backup-1"
    prints 'Wrote .*\.key' restore "$samples/backup.age" -recoveryKeyFile "$samples/recovery-key" -port "$PORT" -acceptNewRoots
    start new
    prints "$S/web" at new entry show
}

"$1"

# shellcheck shell=bash
# The scenarios of setup.rs.
# shellcheck disable=SC2094,SC2119 # Output is stored under its name, and `first` needs no flags.
set -u
# shellcheck source=tests/tests/integration/scenario.sh
. "$(dirname "$0")/scenario.sh"

follow_advice() { eval "$(grep -oE '[a-z-]+ set-aside .*' out)"; }
digests() { find "$1" -type f -exec sha256sum {} + | cut -d ' ' -f 1 | sort; }
init() { set_up "$1" init -trustDomain example.org "${@:2}"; }
# Runs a command on a terminal, and pastes standard input at its prompt.
pasted() {
    python3 -c 'import os, pty, signal, sys
signal.alarm(60)
pid, terminal = pty.fork()
if pid == 0:
    os.execvp(sys.argv[1], sys.argv[1:])
os.read(terminal, 4096)
os.write(terminal, sys.stdin.buffer.read())
sys.exit(os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]))' "$@"
}

old_server() {
    # The command ends after it has created the cluster, and the server starts before the repeat.
    refuses 'cannot write extra/key' init 2 -recoveryKeyFile extra/key
    sed -i "1a admin_ids = ['$S/tester']" 2/chancery.toml
    launch 2; first
    eventually at 2 healthcheck
    prints 'The recovery key [0-9a-f]+ is in' init 2
    lacks 'The recovery key' init 2
    at 1 invite server >server
    at 2 invite server | set_up 5 join
    refuses admin_ids set_up 5 join <server
    at 1 invite department shop -sharedTrustDomain >shop
    at 2 invite department shop -sharedTrustDomain >other-shop
    set_up 3 join <other-shop
    refuses 'another parent' set_up 3 join <shop
    refuses 'still runs' chancery set-aside -dir 2 -yes
    stop 2
    prints already set_up 3 join <other-shop

    refuses 'invitation is from cluster' set_up 2 join <server
    rm 2/chancery.toml
    digests 2 >before
    refuses 'Would move' chancery set-aside -dir 2
    refuses 'not a department' set_up 2 join <shop
    refuses 'for the trust domain example.org' set_up 2 init -trustDomain other.org
    refuses 'invitation is from cluster' set_up 2 join <server
    follow_advice
    digests 2 | cmp - before
    lacks . find 2 -type f -not -path '*set-aside-at-*' -not -name lock
    set_up 2 join <server
    start 2
    refuses 'joined with an invitation' init 2
    at 1 invite server >fresh
    refuses 'port is 9' chancery join -dir 2 -port 9 <fresh
    stop 2; rm 2/chancery.toml
    prints already set_up 2 join <fresh
    set_up 4 join -dryRun <fresh
}

old_host() {
    init 2
    # A killed command has left files of root in the folder of the service.
    chown 1 2/chancery.data
    prints already init 2
    test "$(stat -c %u 2/chancery.data/identity)" = 1
    chown -R 0 2/chancery.data
    mv 2/chancery.data unmounted
    refuses 'has no data of a cluster' timeout 120 chancery run -config 2/chancery.toml
    rm -rf 2/chancery.data; mv unmounted 2/chancery.data
    launch 2; first
    host 1 web ''
    at 1 invite host db >for-db
    refuses "is $S/web, but the invitation is for $S/db" chancery-agent join -dir web <for-db
    eventually at 2 healthcheck
    at 2 invite host web >other
    refuses 'another cluster' chancery-agent join -dir web <other
    # Older versions wrote no record.
    rm web/*.join-record
    refuses 'another cluster' chancery-agent join -dir web <other
    at 1 invite host web -address "localhost:$((PORT + 3))" | prints 'was not used' chancery-agent join -dir web
    grep '^servers = \["localhost:' web/agent.toml
    refuses 'still runs' chancery-agent set-aside -dir web -yes
    stop web
    refuses "invitation is for $S/db" chancery-agent join -dir web <for-db
    follow_advice
    { printf '\nHere it is:\n\n'; fold -w 76 for-db; echo Regards; } | pasted chancery-agent join -dir web
    at 1 entry create -parentID "$S/db" -spiffeID "$S/sql" -selector "unix:uid:$UID"
    run_agent web
    eventually prints "$S/sql" chancery-agent api fetch x509 -socketPath web/public/api.sock
    stop web
    mv web/chancery-agent.data lost
    refuses 'lost its state' chancery-agent join -dir web <for-db
    mv lost web/chancery-agent.data
    at 1 agent evict -spiffeID db
    refuses 'was evicted' chancery-agent join -dir web <for-db
    stop 1
    chancery-agent join -dir web -wait 0s <for-db
}

evicted_host() {
    first
    at 1 entry create -parentID "$S/workers" -spiffeID "$S/job" -selector "unix:uid:$UID"
    joins() {
        at 1 invite host workers -count 5 >invitation
        for _ in 1 2; do chancery-agent join -dir worker <invitation; done
        run_agent worker
        eventually prints "$S/job" chancery-agent api fetch x509 -socketPath worker/public/api.sock
    }
    joins
    lacks 'attest again' at 1 agent evict -spiffeID workers
    eventually test -e worker/chancery-agent.data/agent.refused.json
    stop worker
    refuses 'was evicted.*chancery invite host' chancery-agent join -dir worker <invitation
    joins
    at 1 agent ban -spiffeID workers
    eventually test -e worker/chancery-agent.data/agent.refused.json
    refuses 'is banned' chancery-agent join -dir worker <invitation
}

addresses() {
    prints "reach this server at 127.0.0.1:$((PORT + 3))" init 1
    start 1
    at 1 invite host a -address node-1.invalid:1 >a
    # Without a network, so that the result does not depend on a name server.
    NO_PROXY='*' no_proxy='*' refuses 'cannot resolve node-1.invalid' unshare -rn chancery-agent join -dir host -wait 0s <a

    at 1 invite server >server
    echo "peer.advertise = '127.0.0.1:$PORT'" >>extra
    refuses 'cannot call this server' set_up 2 join -wait 0s <server
    test ! -e 2
    sed -i /advertise/d extra

    stop 1
    set_up 2 join <server >join.log 2>&1 & PID[join]=$!
    eventually grep Retrying join.log
    start 1
    wait "${PID[join]}"
    unset 'PID[join]'

    sed -i.right "/^advertise/s/127.0.0.1:$((PORT + 7))/localhost:$((PORT + 4))/" 2/chancery.toml
    launch 2
    eventually refuses 'another server answers there' at 2 status
    lacks localhost at 1 cluster members -output json
    stop 2; mv 2/chancery.toml{.right,}; start 2
}

other_flags() {
    echo 'a PIN for tests' >pin
    mkdir tokens; echo "directories.tokendir = $PWD/tokens" >hsm.conf
    export SOFTHSM2_CONF="$PWD/hsm.conf"
    softhsm2-util --init-token --free --label ca --pin "$(cat pin)" --so-pin "$(cat pin)"
    local uri="pkcs11:token=ca?module-path=$MODULE"
    first; stop 1
    refuses 'address is localhost' chancery init -trustDomain example.org -dir 1 -address localhost
    echo 'issuance.ca_ttl = "525600m"' >>extra
    prints already init 1
    sed -i s/525600m/100h/ extra
    refuses 'other values for .issuance' init 1
    refuses 'does not use an HSM' init 1 -hsm "$uri" -pinFile pin
    rm 1/chancery.toml
    refuses 'not be in this token' init 1 -hsm "$uri" -pinFile pin
    follow_advice
    prints 'never be backed up' init 1 -hsm "$uri" -pinFile pin -dryRun
    lacks 'never be backed up' init 1 -hsm "$uri" -pinFile pin -wrappableKeys
    start 1
    prints 'backup +possible: ' chancery hsm check -config 1/chancery.toml
    refuses 'another token' init 1 -hsm "${uri/=ca/=other}"
    refuses perNodeKeys init 1 -hsm "$uri" -perNodeKeys
    echo 'another PIN' >wrong
    refuses 'another PIN' init 1 -hsm "$uri" -pinFile wrong
    at 1 invite server | set_up 2 join -hsm "$uri" -pinFile pin -wrappableKeys -dryRun
}

attestor() {
    local new=(openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes)
    "${new[@]}" -keyout ca.key -out ca.pem -subj /CN=fleet
    "${new[@]}" -keyout host.key -out host.pem -subj /CN=worker -CA ca.pem -CAkey ca.key \
        -addext basicConstraints=CA:FALSE -addext keyUsage=digitalSignature
    echo "node_attestors.x509pop.ca_bundle_path = '$PWD/ca.pem'" >>extra
    first
    at 1 bundle show >roots
    local join=(chancery-agent join -dir worker -attestor x509pop -server "127.0.0.1:$((PORT + 3))" -trustDomain example.org
        -attestorSetting "private_key_path=$PWD/host.key" -attestorSetting "certificate_path=$PWD/host.pem")
    refuses trustBundle "${join[@]}"
    refuses 'trustBundle extra' "${join[@]}" -trustBundle extra
    refuses https "${join[@]}" -bundleEndpointURL "http://127.0.0.1:$PORT"
    refuses x509pop.typo "${join[@]}" -trustBundle roots -attestorSetting typo=1
    prints 'Would write' "${join[@]}" -trustBundle roots -dryRun
    [ ! -e worker ]

    "${join[@]}" -trustBundle roots
    at 1 entry create -node -spiffeID "$S/workers" -selector x509pop:subject:cn:worker
    at 1 entry create -parentID "$S/workers" -spiffeID "$S/job" -selector "unix:uid:$UID"
    run_agent worker
    eventually prints "$S/job" chancery-agent api fetch x509 -socketPath worker/public/api.sock
    stop worker
    lacks 'Wrote|Renamed' "${join[@]}" -trustBundle roots
    refuses 'no root of' "${join[@]}" -trustBundle ca.pem
    refuses 'node_attestor.* differs' "${join[@]}" -trustBundle roots -attestorSetting "intermediates_path=$PWD/ca.pem"
    at 1 invite host web | refuses 'is attested by x509pop' chancery-agent join -dir worker
    # As on a clone, the record has the name of another machine.
    sed -i '2s/.*/image/' worker/chancery-agent.join-record
    refuses 'cloned from' "${join[@]}" -trustBundle roots
    follow_advice
    prints Wrote "${join[@]}" -trustBundle roots
    prints 'attest again' at 1 agent evict -spiffeID "$(at 1 agent list | grep -o "$S/spire/agent/.*")"
}

unmatched_entries() {
    openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout web.key -out web.pem -subj /CN=web
    cat >>extra <<END
issuance.jwt_issuer = "https://localhost:$PORT"
oidc = { address = "127.0.0.1:$PORT", serving_cert_file = { cert_file_path = "$PWD/web.pem", key_file_path = "$PWD/web.key" } }
platforms = [{ name = "ci", preset = "github", issuer = "https://127.0.0.1:$PORT/ci", claims = { repository_owner_id = "42" } }]
END
    first
    create() { at 1 entry create -spiffeID "$S/web" -parentID "$S/$1" -selector "${@:2}"; }
    lacks warning at 1 entry create -node -spiffeID "$S/workers" -selector x509pop:subject:cn:worker
    lacks warning create workers unix:uid:1 -entryID web
    create wrokers unix:uid:1 2>warnings | lacks warning cat
    grep 'warning: no agent has the ID /wrokers' warnings
    prints 'no agent has the ID /typo' at 1 entry update -entryID web -spiffeID "$S/web" -parentID "$S/typo" -selector unix:uid:1
    prints 'selector type "unxi"' create workers unxi:uid:1
    lacks warning create spire/platform/ci token:repository_id:7
    prints 'has no platform cj' create spire/platform/cj token:repository_id:7
    prints 'no identifying selector' create spire/platform/ci token:ref:refs/heads/main
    prints 'no job can get /web.*typo' create spire/platform/ci token:repository_id:7 -selector token:typo:1

    # A department must not learn which hosts exist outside it.
    at 1 department create shop
    at 1 invite admin alice -department shop | as alice login -invitation
    prints 'no agent has the ID /shop/typo' as alice entry create -parentID "$S/shop/typo" -spiffeID "$S/shop/web" -selector unix:uid:1
    echo "{set: shop, entries: [{name: shop.web, spiffe_id: /shop/web, parent_id: /typo, selectors: ['unix:uid:1']}]}" >shop.yaml
    refuses parent_id as alice plan shop.yaml
    [ "$(grep -c 'no agent has' out)" = 0 ]
}

"$1"

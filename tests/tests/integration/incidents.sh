# shellcheck shell=bash
# The scenarios of incidents.rs.
# shellcheck disable=SC2119 # The flags of first are optional.
set -u
# shellcheck source=tests/tests/integration/incident_steps.sh
. "$(dirname "$0")/incident_steps.sh"

# Runs the command that the last one has printed in its last line.
as_printed() { local words; read -ra words < <(tail -n 1 out); "${words[@]}" "$@"; }

hosts() {
    first
    at 1 invite server | set_up 2 join
    start 2
    at 1 department create shop
    host 1 web-1 ''
    mkdir shop
    host 1 shop/till ''
    for n in 1 2; do eventually prints '^shop/till +online +shop +127.0.0.1 +chancery-' at "$n" host list; done
    prints '"name":"web-1","id":"spiffe:' at 1 host list web -output json
    prints "Identity +: $S/web" at 1 host show web-1
    for filter in -offline -outdated -banned; do prints 'No hosts match' at 1 host list "$filter"; done
    lacks web-1 at 1 host list -department shop
    prints "id=$S/web" at 1 audit search -actor web-1
    prints 'has other identities' at 1 explain -agent web-1 -selector "unix:uid:$UID" -spiffeID "$S/db"
    prints "$S/web  .entry" chancery-agent explain -socketPath web-1/public/api.sock -spiffeID "$S/db"

    at 1 invite admin bob -role editor -department shop | as bob login -invitation
    lacks web-1 as bob host list
    refuses 'not found' as bob host show web-1
    refuses 'agent not found' as bob agent ban -spiffeID "$(grep -o "$S/spire/agent/[^\"]*" web-1/chancery-agent.data/agent.json)"
    refuses PermissionDenied as bob audit archive bobs
    refuses PermissionDenied as bob debug bundle
    refuses PermissionDenied as bob rotate
    refuses 'entries outside your departments' as bob agent ban -spiffeID shop/till
    at 1 entry delete -entryID "$(at 1 entry show -parentID "$S/shop/till" | awk '/^Entry ID/ { print $4 }')"
    as bob agent ban -spiffeID shop/till
    prints '^shop/till +banned' at 1 host list -banned

    # The nodes forget the contacts of this host. Another one gets its name.
    stop web-1; stop 2; stop 1; start 1
    eventually prints '^web-1 +offline' at 1 host list -offline
    grep -q 'node 2 does not answer' out
    prints '^web-1' at 1 host list -lockedOutWithin 1000h
    lacks web-1 at 1 host list -lockedOutWithin 24h
    at 1 host group web-1
    at 1 invite host web-1 | chancery-agent join -dir twin
    chancery-agent run -config twin/agent.toml -logFile /dev/full & PID[twin]=$!
    eventually prints '^web-1@[0-9a-f]{8} +online.* log_' at 1 host list
    for verb in ban evict show; do refuses ambiguous at 1 agent "$verb" -spiffeID web-1; done
    refuses ambiguous at 1 host show "$S/web-1"
}

archive() {
    first; two_more
    eventually verifies 3 payroll
    chancery audit archive copy -follow -socketPath 1/admin.sock >follow.log 2>&1 & PID[follow]=$!
    eventually prints "id=$S/payroll" chancery audit search -dir copy -spiffeID "$S/payroll"
    refuses 'is using it' at 1 audit archive copy
    crash follow
    eventually prints /node-3/ at 1 audit checkpoints
    cp out kept
    eventually at 2 audit archive copy
    eventually chancery audit trace svid/svid.pem -dir 1
    crash 3
    refuses 'node 3 did not answer' at 2 audit archive copy
    # Without the other servers' copies, only the archive has its events.
    rm -rf ./[12]/chancery.data/audit/peer-copies/*/node-3
    eventually at 1 cluster remove 3 -allowEven
    eventually prints 'events of node 3 from .* until .* are missing' at 1 audit search -spiffeID "$S/payroll"
    lacks 'node 3' at 1 audit search -until 2020-01-01
    refuses 'events of node 3' at 1 audit trace svid/svid.pem

    at 1 audit checkpoints >>kept
    at 1 audit archive copy
    prints '^OK' chancery audit verify copy -checkpoints kept
    iconv -f UTF-8 -t UTF-16 kept >kept-utf-16
    prints '^OK' chancery audit verify copy -checkpoints kept-utf-16
    prints 'on node 3' chancery audit trace svid/svid.pem -dir copy
    prints 'node 3.* this copy lacks' chancery audit search -dir copy/*/node-1 -event none
    cp -r copy twice
    [ "$(chancery audit search -dir copy -dir twice -spiffeID "$S/payroll" | wc -l)" = 1 ]
}

bundles() {
    echo 'log_level = "debug"' >>extra
    first
    at 1 invite server | tee invitation | set_up 2 join
    start 2
    at 1 invite host web-1 | chancery-agent join -dir web-1
    printf '%s\n' '[metrics]' "address = '127.0.0.1:$PORT'" '[[plugins]]' 'type = "WorkloadAttestor"' 'name = "own"' 'enabled = false' \
        'plugin_cmd = "/bin/true"' 'plugin_args = ["planted"]' 'plugin_data = "key = 1 # planted"' >>web-1/agent.toml
    chancery-agent run -config web-1/agent.toml -logLevel debug >web-1.log 2>&1 & PID[web]=$!
    token=$(at 1 token generate -spiffeID "$S/later" | cut -d ' ' -f 2)
    jwt=$(at 1 jwt mint -spiffeID "$S/web" -audience db)
    at 1 entry create -parentID "$S/web-1" -spiffeID "$S/web" -selector "unix:uid:$UID" -hint "$jwt"
    at 1 entry create -parentID "$S/web-1" -spiffeID "$S/db" -selector docker:env:PASSWORD=planted
    at 1 federation create -trustDomain other.org -bundleEndpointProfile https_web -bundleEndpointURL "https://127.0.0.1:$((PORT + 1))/?key=planted"
    refuses NotFound at 2 agent show -spiffeID "$S/spire/agent/join_token/$token"
    eventually chancery-agent api fetch x509 -socketPath web-1/public/api.sock -write web-1
    printf '%s\n' planted "$token" "${jwt##*.}" "$(<invitation)" "$(<1/chancery.keys-passphrase)" "$(sed -n 2p web-1/svid.0.key)" >secrets
    grep -q "$token" 2.log

    at 1 debug bundle -file servers.tar.gz
    chancery-agent debug bundle -socketPath web-1/public/api.sock -file agent.tar.gz
    for name in servers agent; do mkdir "$name"; tar -xzf "$name.tar.gz" -C "$name" --strip-components 1; done
    refuses '^0' grep -cFf secrets <(find servers agent -type f -exec cat {} +)
    for file in servers/{status.json,settings.json,versions.txt,node-{1,2}/{log,metrics}.txt} agent/{{status,settings}.json,{versions,log,metrics}.txt}; do test -s "$file"; done
    grep -qi 'agent not found' servers/node-2/log.txt
    crash 2
    prints 'lacks the metrics and the log of node 2' at 1 debug bundle
}

missing() {
    echo 'issuance.authority_scope = "per-node"' >>extra
    first; two_more
    at 1 invite admin alice | as alice login -invitation
    eventually verifies 3 payroll
    spare=$(at 2 localauthority x509 prepare | awk '/Authority ID/ { print $3 }')
    crash 3
    refuses 'cannot reach' as alice localauthority x509 prepare -server "127.0.0.1:$((PORT + 9))"
    eventually prints "$spare" at 1 rotate -compromised -dryRun
    refuses 'not the ID' at 1 rotate -compromised -resume 1-2-3
    eventually refuses ' -resume ' as alice rotate -compromised -confirmServer 1 -confirmServer 2 -confirmServer 3 -wait 0s
    id=$(rotation_id)
    eventually refuses 'node 3 does not answer' as alice rotate -compromised -resume "$id" -wait 8s
    grep -q 'may still be trusted' out

    start 3
    eventually refuses "x509: these hold .*$S/payroll" as alice rotate -compromised -resume "$id" -wait 3s
    accepted svid/svid.pem
    XDG_CONFIG_HOME="$PWD/alice" as_printed -wait 1s
    refuses 'unable to get local issuer' accepted svid/svid.pem
    lacks "$spare" at 1 localauthority x509 show
    roots 1 3
    prints 'authority .* by invited:alice' at 1 audit search -log admin -actor invited:alice
    prints "old keys are revoked" at 2 rotate -compromised -resume "$id"
    roots 1 3
}

nested() {
    first
    at 1 invite department shop -sharedTrustDomain | set_up 2 join
    start 2
    refuses 'upstream CA has certified the old key' at 2 rotate -compromised
    grep -q '^jwt: done' out
    stop 2
    eventually refuses 'not confirmed the new root: department shop' at 1 rotate -kind x509 -wait 5s
    as_printed -output json | grep '"done":true'
    roots 1 2
    start 2
    eventually roots 2 2
}

stolen_host() {
    first
    for name in web-1 web-2; do host 1 "$name" ''; register 1 "$name" deploy -admin; done
    eventually copy_svid web-1 "$S/deploy" stolen
    administers stolen
    token=$(token_of web-1 "$S/web")
    prints "Would lock web-1" at 1 lock -host web-1 -reason test -dryRun
    prints 'Nothing is locked' at 1 lock list

    prints "Rekeyed $S/deploy" follow a-stolen-host 'A host'
    grep -q "Rekeyed.*$S/web" out
    grep -q 'Certificates from before.*until 20' out
    grep -q 'new keys: 1 of 1' out
    refuses 'was rekeyed' administers stolen
    copy_svid web-2 "$S/deploy" honest
    administers honest
    refuses 'was rekeyed' validate web-2 "$token"
    validate web-2 "$(token_of web-2 "$S/web")"
    refuses 'no identity issued' agent_api web-1 fetch x509
    refuses host_locked chancery-agent healthcheck -socketPath web-1/public/api.sock
    [ "$(grep -c 'failed to fetch' out)" = 0 ]
    prints '^web-1 +locked' at 1 host list -banned
    prints 'the host is locked' at 1 explain -agent web-1 -selector "unix:uid:$UID"

    stop web-1
    run_agent web-1
    at 1 unlock -host web-1
    eventually token_of web-1 "$S/web"
    refuses 'was rekeyed' administers stolen
    prints "chancery lock -host .*API: $S/deploy" at 1 agent ban -spiffeID web-2
}

has_valid_file() { validate web-1 "$(cat files/token)"; }

leaked_key() {
    first
    at 1 invite department shop -sharedTrustDomain | set_up 2 join
    start 2
    host 1 web-1 ''
    host 2 till /shop
    host 1 web-2 ''
    stop web-2
    register 1 web web/child
    token=$(token_of web-1 "$S/web")
    eventually token_of web-1 "$S/web/child"
    child=$(<last)
    eventually validate till "$token"
    copy_svid web-1 "$S/web" leaked
    chancery-agent exec -socketPath web-1/public/api.sock -spiffeID "$S/web" -write files -noX509 -jwtFile token=db >exec.log 2>&1 & PID[exec]=$!
    eventually has_valid_file

    prints 'Not confirmed: web-2' follow a-stolen-host 'A leaked key'
    [ "$(grep -c 'downstream clusters' out)" = 0 ]
    for name in web-1 till; do refuses 'was rekeyed' validate "$name" "$token"; validate "$name" "$child"; done
    eventually has_valid_file
    copy_svid web-1 "$S/web" renewed
    refuses differ cmp leaked/svid.key renewed/svid.key
    validate till "$(token_of web-1 "$S/web")"

    # The department issues this ID, and web-1 only verifies it.
    token=$(token_of till "$S/shop/web")
    at 1 rekey -spiffeID "$S/shop/web"
    refuses 'was rekeyed' validate web-1 "$token"
    token=$(token_of till "$S/shop/web")
    validate web-1 "$token"
    at 1 lock -spiffeID "$S/shop/web" -reason 'kept at the parent'
    refuses 'is locked' validate web-1 "$token"
    refuses 'no identity issued' agent_api till fetch x509
    refuses 'is locked' at 2 jwt mint -spiffeID "$S/shop/web" -audience db
    lacks 'kept at the parent' at 2 lock list
    refuses 'parent cluster has locked' at 2 unlock -spiffeID "$S/shop/web"

    # Without a quorum a node sends no locks, so the restarted agent needs its file.
    at 1 invite server | set_up 3 join
    start 3
    at 1 unlock -spiffeID "$S/shop/web"
    eventually token_of till "$S/shop/web"
    stop 2
    prints 'downstream clusters.*department shop' at 1 lock -unknown -spiffeID "$S/web/child" -reason test
    grep -q "$S/web/child" web-1/*/locks.json
    crash 3
    prints 'until the rekey is repeated' at 1 rekey -spiffeID "$S/web" -wait 0s
    stop web-1
    run_agent web-1
    eventually refuses 'is locked' validate web-1 "$child"
}

stored_revocations() {
    echo 'issuance.enable_wit_svids = true' >>extra
    first; two_more
    host 1 web-1 ''
    stop web-1
    file="$(dirname web-1/*/agent.json)/revocations.pb"
    echo damaged >"$file"
    run_agent web-1
    at 1 swarm create s -audience db -kind jwt
    eventually fails grep -q damaged "$file"
    for task in revoked withdrawn; do
        eventually at 1 swarm mint s -task "$task" -kind jwt -audience db -output json
        grep -o 'eyJ[^"]*' last >"$task"
    done
    at 1 swarm revoke s -unknown -task withdrawn
    at 1 swarm unrevoke s -task withdrawn
    at 1 swarm revoke s -unknown -task revoked
    eventually grep -q s/revoked "$file"

    crash 2; crash 3; crash web-1
    run_agent web-1
    eventually validate web-1 "$(<withdrawn)"
    refuses revoked validate web-1 "$(<revoked)"
}

owners() {
    first
    at 1 department create shop
    host 1 web-1 ''
    mkdir shop
    host 1 shop/till ''
    at 1 invite admin rita -role responder -department shop | as rita login -invitation
    at 1 invite admin eddy -role editor -department shop | as eddy login -invitation
    refuses 'role responder' as eddy lock -spiffeID "$S/shop/db" -reason test
    refuses 'not in your departments' as rita lock -spiffeID "$S/web" -reason test
    refuses 'not in your departments' as rita rekey -spiffeID "$S/web"
    refuses 'not in your departments' as rita lock -person eddy -reason test
    refuses 'host not found' as rita lock -host web-1 -reason test
    refuses 'never locked' at 1 lock -spiffeID "$S/spire/server" -reason test
    refuses 'belong to others.*Ask a responder' as rita lock -host shop/till -reason test
    prints 'shop/till' as rita lock list
    as rita unlock -host shop/till
    as rita lock -unknown -spiffeID "$S/shop/db" -reason own
    at 1 lock -unknown -spiffeID "$S/shop/db" -reason platform
    refuses 'cluster administrators have locked' as rita unlock -spiffeID "$S/shop/db"
    at 1 lock -unknown -spiffeID "$S/web" -reason hidden -for 2s
    lacks hidden as rita lock list
    eventually prints '^rekey .*hidden' at 1 lock list
    eventually token_of web-1 "$S/web"
    prints "lock $S/web" at 1 audit search -log admin -spiffeID "$S/web"

    at 1 backup save -file backup
    at 1 invite admin rita -role responder -department shop >again
    prints 'have ended: 1' at 1 lock -person rita -reason "rita's laptop"
    refuses 'is locked' as rita lock list
    refuses 'was revoked' as rita2 login -invitation <again
    at 1 lock -host web-1 -reason stolen
    stop 1
    chancery cluster rejoin -config 1/chancery.toml -yes
    prints 'locked invited:rita' chancery backup restore -config 1/chancery.toml -file backup
    grep -q "locked $S/spire/agent/" out
    start 1
    prints "$S/shop/db +platform" at 1 lock list
}

"$1"

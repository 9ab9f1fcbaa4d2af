# shellcheck shell=bash
# The scenarios of invitations.rs.
# shellcheck disable=SC2094 # An invitation is stored under its name.
set -u
# shellcheck source=tests/tests/integration/scenario.sh
. "$(dirname "$0")/scenario.sh"

estate() {
    prints 'Would write' set_up 1 init -trustDomain example.org -dryRun
    test ! -e 1
    echo "admin_ids = ['$S/boss']" >>extra
    first
    sed -i /admin_ids/d extra
    test "$(stat -c %a 1/chancery.toml)" = 600
    at 1 bundle show | openssl x509 -noout -checkend $((360 * 86400))
    prints Keeping set_up 1 init -trustDomain example.org
    refuses 'for the trust domain' set_up 1 init -trustDomain other.org
    printf '%s\n' 'upstream.authority = "manual"' "upstream.manual.bundle_file_path = '$PWD/offline.pem'" >offline
    at 1 bundle show >offline.pem
    refuses 'add -hsm' chancery init -trustDomain other.org -dir other -address 127.0.0.1 -extraConfig offline
    [ ! -e other/chancery.toml ]
    refuses 'cannot listen' chancery init -trustDomain other.org -dir other -address 127.0.0.1 -port $((PORT + 3))
    two_more
    grep -q boss 2/chancery.toml
    refuses differ cmp {1,2}/chancery.keys-passphrase
    prints already set_up 2 join <servers
    refuses 'used up' set_up 4 join <servers
    host 2 host-1 ''

    at 3 invite department payments -sharedTrustDomain | set_up 4 join
    start 4
    at 4 invite server | set_up 5 join
    start 5
    refuses 0 grep -c boss {4,5}/chancery.toml
    verifies 5 payments/db
    host 4 host-2 /payments
    is_well 1
}

parent_replaced() {
    first
    at 1 invite department shop -sharedTrustDomain | set_up 4 join
    start 4
    two_more
    eventually grep -rq --include=agent.json "127.0.0.1:$((PORT + 9))" 4
    stop 4; stop 1; start 4
    eventually at 4 localauthority x509 prepare
}

guards() {
    first
    at 1 invite host a >a
    refuses 'chancery-agent join' set_up 2 join <a
    refuses 'no invitation' chancery-agent join -dir a1 </dev/null
    chancery-agent join -dir a2 -dryRun <a
    for _ in 1 2; do chancery-agent join -dir a1 -invitationFile a; done
    refuses 'used up' chancery-agent join -dir a2 <a
    test ! -e a2
    at 1 invite host b -ttl 1s >b
    eventually refuses expired chancery-agent join -dir b1 -dryRun -invitationFile b

    at 1 invite host c >c
    at 1 cluster token >/dev/null
    for kind in host join-token node-token; do at 1 invite revoke "$(at 1 invite list | awk -v kind="$kind" '$2 == kind { print $1 }')"; done
    prints 'no unused' at 1 invite list
    refuses revoked chancery-agent join -dir c1 <c

    refuses 'add -isolated .* or -sharedTrustDomain' at 1 invite department lab
    at 1 invite department lab -isolated >/dev/null
    prints 'lab.example.org .isolated' at 1 department show lab
    refuses 'exists and is isolated' at 1 invite department lab -sharedTrustDomain
    at 1 department create shop
    refuses 'add -sharedTrustDomain' at 1 invite department shop

    # The department's server has a certificate of the same root, with the same SPIFFE ID.
    at 1 invite department shop -sharedTrustDomain | set_up 2 join
    start 2
    eventually prints 'as administrator of shop' at 2 invite admin lead
    prints 'as administrator of the cluster' at 2 invite admin root -all
    at 1 invite host d -address "127.0.0.1:$((PORT + 6))" >d
    refuses 'not that of a known node' chancery-agent join -dir d1 <d

    at 1 invite admin bob -role editor -department shop -for 2h >for-bob
    prints 'invited:bob for 2' as bob login -invitation <for-bob
    refuses 'used up' as eve login -invitation <for-bob
    for words in server 'admin eve -department shop' 'department shop -sharedTrustDomain' 'host elsewhere'; do
        read -ra words <<<"$words"
        refuses PermissionDenied as bob invite "${words[@]}"
    done
    prints 'no unused' as bob invite list
    refuses NotFound as bob invite revoke "$(at 1 invite list | awk '$2 == "host" { print $1 }')"
    as bob invite host shop/e -count 2 >e
    chancery-agent join -dir e1 <e
    stop 1; start 1
    prints invited:bob at 1 signin list
    at 1 signin end -subject invited:bob
    refuses "inviter's role" chancery-agent join -dir e2 <e
    refuses 'sign-in has ended' as bob entry count
    prints '"object":"invitation"' at 1 audit search -log admin -actor invited:bob -output json

    at 1 invite admin alice | as alice login -invitation
    as alice invite server >/dev/null
}

settings() {
    echo "admin_ids = ['$S/web']" >>extra
    first; two_more
    host 1 host-1 ''
    by_workload() { chancery "${@:2}" -server "127.0.0.1:$((PORT + 3 * $1))" -workloadSocket host-1/public/api.sock; }
    refuses 'may not add servers' by_workload 1 invite server
    by_workload 1 invite host late >late
    prints 'admin_ids +cluster +1,2,3' at 2 config show -changed
    prints 'issuance.agent_ttl +cluster +1,2,3 +"1h' at 2 config show

    sed -i /^admin_ids/d {1,2}/chancery.toml
    echo 'password = hunter2' >>3/chancery.toml
    refuses 'no node has changed' at 1 config reload
    cp out said; refuses 0 grep -c hunter2 said
    sed -i /hunter2/d 3/chancery.toml
    kill -HUP "${PID[1]}"
    prints 'would apply: admin_ids' at 1 config reload -dryRun
    by_workload 1 entry count
    prints 'node 2: applied: admin_ids' at 1 config reload
    refuses PermissionDenied by_workload 2 entry count
    eventually prints 'admin_ids has one value on .*node 3' at 3 cluster status

    sed -i '/^admin_ids/d; /^\[issuance\]/a default_x509_svid_ttl = "5h"\njwt_issuer = "https://a.example.org"' {1,2,3}/chancery.toml
    for n in 1 2 3; do printf '[[ratelimit.rules]]\nmethods = ["CountAgents"]\nper_second = 5\n' >>"$n/chancery.toml"; done
    prints 'node 3: needs a restart: issuance.jwt_issuer' at 2 config reload
    refuses "inviter's role" chancery-agent join -dir late-host <late
    verifies 3 longer
    openssl x509 -in svid/svid.pem -noout -checkend 14400
    eventually lacks settings_differ at 1 status
    prints restart_needed at 1 status
    eventually prints 'config_reloaded.*default_x509_svid_ttl' at 1 audit search -log admin -output json

    refuses 'no provider' at 1 role bind viewer -job deploy -all
    for n in 1 2 3; do
        printf '[[sign_in.jobs]]\nname = "deploy"\nissuer = "http://127.0.0.1:%s"\naudience = "a"\nclaims.ref_type = "tag"\n' $((PORT + 5)) >>"$n/chancery.toml"
    done
    refuses "stranger's repository" at 1 config reload
    sed -i '/^claims.ref_type/a claims.repository_id = "7"' {1,2,3}/chancery.toml
    stop 3
    refuses 'node 3: missed' at 1 config reload
    prints 'node 3 are unknown' at 1 config show
    eventually at 2 role bind viewer -job deploy -all
}

restore() {
    echo 'a PIN for tests' >pin
    uri="pkcs11:token=ca?module-path=$MODULE"
    token() { export SOFTHSM2_CONF="$PWD/hsm-$1.conf"; }
    for n in 1 2 3 4; do
        mkdir "hsm-$n"; echo "directories.tokendir = $PWD/hsm-$n" >"hsm-$n.conf"; token "$n"
        softhsm2-util --init-token --free --label ca --pin "$(cat pin)" --so-pin "$(cat pin)"
    done
    others() {
        at 1 invite server -count 2 >servers
        for n in 2 3; do token "$n"; set_up "$n" join "$@" <servers; start "$n"; done
        eventually has_voters 1
    }
    token 4
    openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 900 -keyout root.key -out root.pem \
        -subj /CN=Root -addext keyUsage=critical,keyCertSign,cRLSign
    echo "upstream = { authority = 'manual', manual.bundle_file_path = '$PWD/root.pem' }" >>extra
    prints 'x509 request' set_up 4 init -trustDomain example.org -hsm "$uri" -pinFile pin
    sed -i /upstream/d extra
    launch 4
    eventually prints 'x509 request' set_up 4 init -trustDomain example.org
    stop 4

    token 1
    refuses pinFile set_up 1 init -trustDomain example.org -hsm "$uri" </dev/null
    refuses token set_up 1 init -trustDomain example.org -hsm "${uri/=ca/=other}" -pinFile pin
    echo 'another PIN' >wrong
    refuses 'PIN +no' set_up 1 init -trustDomain example.org -hsm "$uri" -pinFile wrong
    refuses 'no login tried.*-retryPin' set_up 1 init -trustDomain example.org -hsm "$uri" -pinFile pin
    refuses 'nothing was tried' set_up 1 init -trustDomain example.org -hsm "$uri" -pinFile wrong -retryPin
    first -hsm "$uri" -pinFile pin -perNodeKeys -retryPin
    at 1 invite server >early
    refuses 'with -hsm' set_up 2 join <early
    others -hsm "$uri" -pinFile pin
    host 1 host-1 ''
    at 1 bundle show >before
    at 1 backup save -file backup
    for n in 1 2 3; do stop "$n"; chancery cluster rejoin -config "$n/chancery.toml" -yes; done
    refuses 'left from another cluster' set_up 1 init -trustDomain example.org
    chancery backup restore -config 1/chancery.toml -file backup
    token 1; start 1
    prints 'no unused' at 1 invite list
    refuses 'after a restore' set_up 2 join <early
    others
    at 3 bundle show | cmp - before
    for n in 1 2 3; do verifies "$n" after; done
    at 1 agent allow-returns
    is_well 1
}

roots_of_members() {
    echo 'issuance.authority_scope = "per-node"' >>extra
    printf 'issuance.stale_issuance_limit = "10s"\nfederation.bundle_endpoint = { address = "127.0.0.1:%s", refresh_hint = "20s" }\n' "$PORT" >>extra
    first
    sed -i /federation/d extra
    at 1 invite server | prints 'signs after 20 s' set_up 2 join
    launch 2
    eventually prints root_waits_for_partners at 1 cluster status
    roots 1 2
    refuses 'no X.509 authority can sign' at 2 x509 mint -spiffeID "$S/early"
    eventually at 2 healthcheck
    at 1 cluster remove 2
    eventually roots 1 1
    verifies 1 later

    chmod 0777 1
    eventually prints keys_exposed at 1 cluster status
}

spire_names() {
    mkdir -m 0777 sockets
    openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=root -addext keyUsage=keyCertSign,cRLSign -keyout ca.key -out ca.pem
    chmod 0644 ca.key
    for name in server:chancery agent:chancery-agent; do ln -s "$BIN/${name#*:}" "spire-${name%:*}"; done
    cat >server.conf <<CONF
server { trust_domain = "example.org" bind_address = "0.0.0.0" bind_port = $SPIRE_PORT data_dir = "$PWD/data" socket_path = "$PWD/sockets/admin.sock" }
plugins {
    KeyManager "memory" { plugin_data {} }
    NodeAttestor "join_token" { plugin_data {} }
    DataStore "sql" { plugin_data { database_type = "sqlite3" connection_string = "$PWD/data/db" } }
    UpstreamAuthority "disk" { plugin_data { key_file_path = "$PWD/ca.key" cert_file_path = "$PWD/ca.pem" } }
}
CONF
    ./spire-server run -config server.conf >server.log 2>&1 & PID[server]=$!
    eventually at sockets healthcheck
    eventually prints keys_exposed at sockets cluster status
    grep -q 'level=info msg="Starting Server APIs"' server.log

    local address=::1
    grep -qs ' lo$' /proc/net/if_inet6 || address=127.0.0.1
    cat >agent.conf <<CONF
agent { trust_domain = "example.org" server_address = "$address" server_port = $SPIRE_PORT data_dir = "$PWD/agent" socket_path = "$PWD/sockets/api.sock" trust_bundle_path = "ca.pem" }
plugins {
    KeyManager "memory" { plugin_data {} }
    NodeAttestor "join_token" { plugin_data {} }
    WorkloadAttestor "unix" { plugin_data {} }
}
CONF
    ./spire-agent run -config agent.conf -joinToken "$(at sockets token generate | awk '/^Token/ { print $2 }')" >agent.log 2>&1 & PID[agent]=$!
    eventually prints socket_exposed chancery-agent healthcheck -verbose -socketPath sockets/api.sock
}

first_start() {
    set_up 1 init -trustDomain example.org
    launch 1
    # Without a pause, so that a call arrives as soon as the server takes any.
    until at 1 invite host web >out 2>&1; do
        fails grep Aborted out
        test "$SECONDS" -lt 120
    done
    prints "$S/web" at 1 invite list
}

"$1"

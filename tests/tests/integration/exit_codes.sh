# shellcheck shell=bash
# The scenarios of exit_codes.rs.
# shellcheck disable=SC2119 # The flags of first are optional.
# shellcheck source=tests/tests/integration/scenario.sh
. "$(dirname "$0")/scenario.sh"

as_spire() { ln -sf "$BIN/chancery" spire-server; ./spire-server "$@" -socketPath "$PWD/1/admin.sock"; }
# shellcheck disable=SC2120 # `refuses` passes the arguments
federate() { at 1 federation create -trustDomain other.org -bundleEndpointProfile https_web -bundleEndpointURL "https://127.0.0.1:$PORT" "$@"; }
fetch() { chancery-agent api fetch x509 -socketPath web/public/api.sock; }

federation() {
    first
    host 1 web ''
    at 1 bundle show | at 1 bundle set -id spiffe://other.org
    at 1 entry create -parentID "$S/web" -spiffeID "$S/partner" -selector "unix:uid:$UID" -federatesWith spiffe://other.org
    eventually prints other.org fetch

    federate
    as_spire federation delete -id spiffe://other.org
    federate
    refuses 'failed to create' federate -output json
    refuses 'failed to delete' at 1 bundle delete -id spiffe://other.org -output json
    at 1 federation delete -id spiffe://other.org -keepBundle
    prints other.org at 1 bundle list

    federate
    at 1 federation delete -id spiffe://other.org
    eventually lacks other.org fetch
    grep "$S/partner" out
    refuses 'not found' at 1 federation delete -id spiffe://other.org -output json

    at 1 bundle show | at 1 bundle set -id spiffe://other.org
    echo "{set: partners, federations: [{trust_domain: other.org, bundle_endpoint_url: 'https://127.0.0.1:$PORT', bundle_endpoint_profile: https_web}]}" >set.yaml
    at 1 apply set.yaml -yes
    stop 1
    printf '[[federation.federates_with]]\ntrust_domain = "other.org"\nbundle_endpoint_url = "https://127.0.0.1:%s"\nbundle_endpoint_profile = "https_web"\n' "$PORT" >>1/chancery.toml
    start 1
    refuses 'also names other.org' at 1 apply -pruneSet partners -yes
    prints other.org at 1 bundle list
}

nothing_changed() {
    first
    echo '{"entries": ["web"]}' >misnamed
    refuses 'nothing was deleted' at 1 entry delete -file misnamed
    as_spire entry delete -file misnamed
    echo '{"ids": ["web"]}' >unknown
    refuses 'has no entries' at 1 entry create -data unknown
    echo '{"entries": [{"spiffe_id": "'$S'/a", "parent_id": "'$S'/b", "selectors": [{"type": "a", "value": "b"}], "expiry": 1}]}' >mistyped
    refuses 'use "entryExpiry"' at 1 entry create -data mistyped
    as_spire entry create -data mistyped
    refuses federationRelationships at 1 federation create -data misnamed
    refuses 'not found' at 1 entry delete -file unknown -output json
    as_spire entry delete -file unknown -output json

    refuses 'only one value' at 1 lock -spiffeID "$S/a" -spiffeID="$S/b" -reason test -unknown

    at 1 swarm create bots -kind x509
    for line in 'swarm revoke bots -all' 'swarm delete bots' 'hsm keys -sweep' 'cluster clock set'; do
        read -ra words <<<"$line"
        refuses 'add -yes' at 1 "${words[@]}"
        at 1 "${words[@]}" -dryRun
    done
    at 1 hsm keys
    at 1 swarm mint bots -task still-works
    refuses 'add -unknown' at 1 swarm revoke bots -task stil-works
    at 1 swarm revoke bots -task still-works
}

removed_server() {
    first
    at 1 invite server | set_up 2 join
    start 2
    stop 2
    at 1 invite server >invitation
    prints 'node 2 of the cluster already' set_up 2 join <invitation
    eventually at 1 cluster remove 2 -diskDestroyed
    refuses 'which the cluster has removed' set_up 2 join <invitation
}

host_name_as_id() {
    first
    at 1 department create pay
    at 1 invite admin pay -role editor -department pay | as editor login -invitation
    as editor entry create -parentID "$S/pay/laptop" -spiffeID "$S/pay/later" -selector "spiffe_id:$S/pay/laptop"
    at 1 invite host pay/host | chancery-agent join -dir host
    run_agent host
    eventually chancery-agent healthcheck -socketPath host/public/api.sock
    for selector in unix:uid:9 "spiffe_id:$S/pay/laptop"; do
        refuses 'is the name of a host' as editor entry create -parentID "$S/pay/laptop" -spiffeID "$S/pay/host" -selector "$selector"
    done
    refuses 'would receive this entry too' at 1 entry create -parentID "$S/pay/later" -spiffeID "$S/ops/admin" -selector unix:uid:0
}

"$1"

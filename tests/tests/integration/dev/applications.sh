#!/usr/bin/env bash
# The scenarios of applications.rs. They run with the variables of `chancery dev -swarms`.
set -euo pipefail
S=spiffe://example.org

fail() { echo "$*" >&2; exit 1; }
prints() { "${@:2}" >out 2>&1 || fail "failed: ${*:2}: $(cat out)"; grep -Eq -e "$1" out || fail "no '$1' from ${*:2}: $(cat out)"; }
refuses() { ! "${@:2}" >out 2>&1 || fail "succeeded: ${*:2}"; grep -Eq -e "$1" out || fail "no '$1' from ${*:2}: $(cat out)"; }
lacks() { ! grep -Eq -e "$1" out || fail "'$1' in: $(cat out)"; }
entry() { chancery entry create -parentID $S/spire/agent/x509pop/dev -spiffeID "$S/$1" -waitAgents 25s "${@:2}"; }

as_workload() {
    env -u SPIRE_SERVER_PRIVATE_SOCKET XDG_CONFIG_HOME="$PWD/config" \
        chancery "${@:2}" -server "$CHANCERY_SERVERS" -workloadSocket "${SPIFFE_ENDPOINT_SOCKET#unix://}" -clientSpiffeID "$S/$1"
}

token_seconds() {
    python3 -c 'import base64, json, sys; c = json.loads(base64.urlsafe_b64decode(input().split(".")[1] + "==")); print(c["exp"] - c["iat"])' <"$1"
}

minter() {
    entry stranger -selector "unix:uid:$UID"
    prints 'Minted 2' as_workload me swarm mint hello -task survey -count 2 -kind x509,wit -write agents
    local agents=(agents/*)
    prints 'Minted 1' as_workload me swarm mint hello -parent "${agents[0]}" -kind wit
    refuses 'not a minter' as_workload stranger swarm mint hello -task survey
    refuses 'not a minter' as_workload stranger swarm revoke hello -task survey
    prints "Revoked .*/survey/${agents[0]#*/} " as_workload me swarm revoke hello -agent "${agents[0]#*/}"
    refuses 'is revoked' as_workload me swarm renew "${agents[0]}"
    refuses 'add -unknown' as_workload me swarm revoke hello -task servey
    prints 'Renewed 1' as_workload me swarm renew "${agents[1]}"
    prints 'Revoked' as_workload me swarm revoke hello -task survey
    refuses 'is revoked' as_workload me swarm renew "${agents[1]}"
    refuses 'denied|does not offer' as_workload me swarm revoke hello -all -yes

    cp "$CHANCERY_USER_TOKEN_FILE" first.token
    (($(token_seconds first.token) <= 301)) || fail "the test user's token lasts longer than five minutes"
    as_workload me swarm mint hello -task report -kind wit -userTokenFile first.token -write of-alice | grep 'Lifetime ends' | cut -d'(' -f1 >first-end
    local deadline=$((SECONDS + 50))
    while cmp -s first.token "$CHANCERY_USER_TOKEN_FILE"; do
        ((SECONDS < deadline)) || fail "the test user's token was not replaced"
        sleep 0.2
    done
    prints 'Extended 1' as_workload me swarm renew of-alice/* -userTokenFile "$CHANCERY_USER_TOKEN_FILE"
    [[ $(grep 'Lifetime ends' out | cut -d'(' -f1) > $(cat first-end) ]] || fail "not extended: $(cat first-end out)"
    prints 'Revoked all agents of user alice' as_workload me swarm revoke hello -user alice
    refuses 'revo' as_workload me swarm renew of-alice/* -userTokenFile "$CHANCERY_USER_TOKEN_FILE"
}

mistyped_id() {
    entry web -selector "unix:uid:$UID" -hint site
    entry secret -selector unix:uid:4242
    local own="it has $S/me, $S/web .hint \"site\"." id
    for id in $S/wbe $S/secret; do
        refuses "$own" chancery-agent api fetch jwt -audience db -spiffeID "$id" -timeout 60s
        refuses "$own" chancery-agent api fetch wit -spiffeID "$id" -timeout 60s
        refuses "$own" chancery-agent api fetch wpt -audience https://tool.example -spiffeID "$id" -timeout 60s
    done
    refuses "$own" chancery-agent api fetch jwt -audience db -spiffeID web -timeout 60s
}

explain_without_root() {
    # The capability only lets it reach the programs and the socket, which are in root's folders.
    local developer=(setpriv --reuid 4242 --regid 4242 --clear-groups --inh-caps +dac_override --ambient-caps +dac_override) own
    entry payroll -selector unix:uid:4242 -selector unix:gid:777
    prints 'unix:uid:4242' "${developer[@]}" chancery-agent explain
    lacks 'payroll|777|example.org/me'
    prints 'Only root' "${developer[@]}" chancery-agent explain -spiffeID $S/payroll -output json
    lacks 'payroll|777'
    refuses 'is not yours' "${developer[@]}" chancery-agent explain -pid $$
    refuses 'is not yours' "${developer[@]}" chancery-agent explain -pid 2147483647

    entry notebook -selector unix:uid:4242
    # shellcheck disable=SC2016
    own='chancery-agent explain -pid $$; true'
    prints "$S/notebook " "${developer[@]}" sh -c "$own"
    lacks payroll
    prints 'unix:gid:777' chancery-agent explain -spiffeID $S/payroll

    # Root of a container is not root of the host.
    prints "$S/me " unshare --pid --fork chancery-agent explain
    lacks 'payroll|notebook'
}

"$1"
echo passed

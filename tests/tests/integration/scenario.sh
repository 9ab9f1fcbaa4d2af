# shellcheck shell=bash
# What the scenarios share. Each runs in an empty folder, where machine N has the folder N.
set -Eeuo pipefail
export PATH="$BIN:$PATH" HOME="$PWD"
unset XDG_CONFIG_HOME SPIRE_SERVER_PRIVATE_SOCKET SPIFFE_ENDPOINT_SOCKET
umask 077
S=spiffe://example.org
declare -A PID=()
trap 'echo "line $LINENO (${BASH_LINENO[*]}): $BASH_COMMAND" >&2' ERR
trap '[ $? = 0 ] || tail -n 12 ./*.log >&2; kill -9 "${PID[@]}" 2>/dev/null || true; wait 2>/dev/null' EXIT
echo 'storage = { reserve_mib = 0, min_free_mib = 16 }' >extra

at() { chancery "${@:2}" -socketPath "$PWD/$1/admin.sock"; }
as() { XDG_CONFIG_HOME="$PWD/$1" chancery "${@:2}"; }
set_up() { chancery "${@:2}" -dir "$1" -address 127.0.0.1 -port $((PORT + 3 * $1)) -extraConfig extra && take_key "$1"; }
take_key() { [ ! -e "$1/chancery.recovery-key" ] || mv "$1/chancery.recovery-key" "$1.recovery-key"; }
launch() { chancery run -config "$1/chancery.toml" >>"$1.log" 2>&1 </dev/null & PID[$1]=$!; }
start() { launch "$1" && eventually at "$1" healthcheck; }
stop() { kill "${PID[$1]}" 2>/dev/null || true; wait "${PID[$1]}" || true; unset "PID[$1]"; }
prints() { "${@:2}" >out 2>&1 && grep -qE -- "$1" out && return; cat out; return 1; }
refuses() { ! "${@:2}" >out 2>&1 && grep -qE -- "$1" out && return; cat out; return 1; }
lacks() { "${@:2}" >out 2>&1 && ! grep -E -- "$1" out; }
fails() { ! "$@"; }
# A new audience needs a signature of a server.
is_signed_for() { chancery-agent api fetch jwt -audience "a$RANDOM$RANDOM" -timeout 5s -socketPath "$1/public/api.sock" >/dev/null; }
run_agent() { chancery-agent run -config "$1/agent.toml" >>"$1.log" 2>&1 & PID[$1]=$!; }
# The ID of the rotation that the last command has named.
rotation_id() { grep -om1 -- '-resume [-0-9a-f]*' out | cut -d ' ' -f 2; }
roots() { [ "$(at "$1" bundle show | grep -c BEGIN)" = "$2" ]; }
has_voters() { [ "$(at "$1" cluster members -output json | grep -oE '"role": ?"(voter|leader)"' | wc -l)" = 3 ]; }
is_well() { eventually at "$1" cluster status -check; }
eventually() {
    local end=$((SECONDS + 120))
    until "$@" >last 2>&1; do
        [ "$SECONDS" -lt "$end" ] || { cat last; return 1; }
        sleep 0.3
    done
}
first() { set_up 1 init -trustDomain example.org "$@" && start 1; }
two_more() {
    at 1 invite server -count 2 >servers
    for n in 2 3; do set_up "$n" join <servers; start "$n"; done
    eventually has_voters 1
}
verifies() { # the server, a path
    mkdir -p svid
    at "$1" x509 mint -spiffeID "$S/$2" -write svid
    openssl verify -CAfile <(at 1 bundle show) -untrusted svid/svid.pem svid/svid.pem
}
host() { # the server, a name, the prefix of IDs
    at "$1" invite host "$2" | chancery-agent join -dir "$2"
    chancery-agent run -config "$2/agent.toml" >"$2.log" 2>&1 & PID[$2]=$!
    at "$1" entry create -parentID "$S$3/$2" -spiffeID "$S$3/web" -selector "unix:uid:$UID"
    eventually chancery-agent api fetch x509 -socketPath "$2/public/api.sock" -write "$2"
    openssl verify -CAfile <(at 1 bundle show) -untrusted "$2/svid.0.pem" "$2/svid.0.pem"
}
# Replaces the root of server 1 without the waits of `rotate`.
revoke_root() {
    local old new
    old=$(at 1 localauthority x509 show | awk '/Authority ID/ && !seen++ { print $3 }')
    new=$(at 1 localauthority x509 prepare | awk '/Authority ID/ && !seen++ { print $3 }')
    eventually at 1 localauthority x509 activate -authorityID "$new"
    at 1 localauthority x509 taint -authorityID "$old"
    eventually at 1 localauthority x509 revoke -authorityID "$old" -force
}

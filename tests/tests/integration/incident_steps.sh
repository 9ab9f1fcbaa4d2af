# shellcheck shell=bash
# What incidents.sh and stolen_disk.sh share.
# shellcheck source=tests/tests/integration/scenario.sh
. "$(dirname "$0")/scenario.sh"

# Runs the commands of one section of a runbook at server 1.
# shellcheck disable=SC2016 # The backticks are Markdown.
follow() { # the page, a heading (by default "Steps"), a sed script that replaces names
    local commands
    commands=$(awk -v wanted="${2:-Steps}" '/^## / { heading = substr($0, 4) } heading == wanted' "$(dirname "$0")/../../../docs/runbooks/$1.md" |
        sed -n '/^ *```sh/,/^ *```$/{/```/!p}' | sed "${3:-}")
    [ -n "$commands" ] && SPIRE_SERVER_PRIVATE_SOCKET="$PWD/1/admin.sock" bash -ec "$commands"
}
accepted() { openssl verify -CAfile <(at 1 bundle show) -untrusted "$1" "$1"; }
crash() { kill -9 "${PID[$1]}"; stop "$1"; }
agent_api() { chancery-agent api "${@:2}" -socketPath "$1/public/api.sock"; } # the host
token_of() { agent_api "$1" fetch jwt -audience db -spiffeID "$2" | awk 'NR == 2 { print $1 }' | grep .; }
validate() { agent_api "$1" validate jwt -audience db -svid "$2"; }
register() { at "$1" entry create -parentID "$S/$2" -spiffeID "$S/$3" -selector "unix:uid:$UID" "${@:4}"; }
copy_svid() { chancery-agent exec -socketPath "$1/public/api.sock" -spiffeID "$2" -write "$3" -once; }
# Reads all entries with the SVID in a folder, which only administrators may. No other command takes an SVID from a file.
administers() {
    printf 'X509-SVID:\n%s\n\nPrivate key:\n%s\n\nRoot CAs:\n%s\n' "$(<"$1/svid.pem")" "$(<"$1/svid.key")" "$(<"$1/bundle.pem")" >"$1/all"
    at 1 migrate data -from-server "127.0.0.1:$((PORT + 3))" -from-svid "$1/all" -dry-run
}

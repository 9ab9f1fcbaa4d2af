# shellcheck shell=bash
# The scenarios of missed_roots.rs.
# shellcheck disable=SC2119 # The flags of first are optional.
set -u
# shellcheck source=tests/tests/integration/scenario.sh
. "$(dirname "$0")/scenario.sh"

# The workload's SVID is below the newest root of server 1, and the workload trusts what that server trusts.
serves() {
    chancery-agent api fetch x509 -socketPath "$1/public/api.sock" -write "$1" &&
        cmp <(at 1 bundle show) "$1/bundle.0.pem" &&
        openssl verify -attime "$(date +%s)" -CAfile <(at 1 bundle show | tac | sed /BEGIN/q | tac) -untrusted "$1/svid.0.pem" "$1/svid.0.pem"
}
retains() { [ "$(find "$1" -path '*/server-svids/*.pem' | wc -l)" = "$2" ]; }
authority() { at 1 localauthority x509 "$1" | awk '/Authority ID/ && !seen++ { print $3 }'; }
# For programs that start from now on. Unlike CHANCERY_FAULT_CLOCK_DIR, it also moves the clock of TLS clients.
skip_days() {
    # C23, under the name that the GCC of Debian 12 also knows.
    cc -std=gnu2x -shared -fPIC -o hardware.so "$(dirname "$0")/../../accidents/hardware.c" -ldl
    python3 -c "import struct, sys; sys.stdout.buffer.write(struct.pack('l248x', $1 * 86400))" >hardware
    export LD_PRELOAD="$PWD/hardware.so" MACHINE_HARDWARE="$PWD/hardware"
}
restore() {
    chancery cluster rejoin -config 1/chancery.toml -yes
    chancery backup restore -config 1/chancery.toml -file "$@"
}

compromised() {
    first
    for name in early late later; do host 1 "$name" ''; stop "$name"; done
    at 1 backup save -file before.backup
    refuses 'may still be trusted' at 1 rotate -compromised -wait 1s
    stop 1; start 1
    read -ra resume < <(grep -om1 'rotate -compromised -resume [-0-9a-f]*' out)
    eventually refuses 'a compromised authority' at 1 cluster status -check
    prints begin_rotation at 1 audit search -log admin -output json

    # This host starts when the server has left the old root, and the rotation waits for its holders.
    eventually refuses "these hold .*$S/early" at 1 "${resume[@]}" -wait 1s
    eventually retains 1 2
    run_agent early
    eventually serves early
    refuses 'a compromised authority is still trusted' at 1 cluster status -check

    prints "stolen root until they connect: $S/later?, $S/later?\$" at 1 "${resume[@]}" -force -wait 1s
    stop 1; start 1
    eventually prints "may still trust it: $S/later?, $S/later?" at 1 cluster status
    run_agent late
    eventually serves late
    eventually prints "may still trust it: $S/later([^,]|\$)" at 1 cluster status
    roots 1 1

    # With the SVID below the new root, hosts would fetch the stolen root from the older backup.
    at 1 backup save -file after.backup
    current=1/chancery.data/server-svids/$(authority show).pem
    [ -e "$current" ]
    stop 1
    restore before.backup -acceptNewRoots
    [ ! -e "$current" ]
    restore after.backup
    start 1
    at 1 agent allow-returns
    run_agent later
    eventually serves later
}

# Each server has a root of its own, and the host knows only that of node 1.
replaced() {
    echo 'issuance.authority_scope = "per-node"' >>extra
    first
    host 1 web ''
    eventually prints 'chancery-[0-9]' at 1 host list -output json
    stop web
    # Times of renewals are in whole seconds.
    local stopped
    stopped=$(date +%s)
    eventually is_after "$stopped"
    at 1 invite server | set_up 2 join
    start 2
    eventually refuses 'could not return: web\..*add -force' at 1 cluster replace 1 2
    refuses 'could not return: web\..*cluster replace -force 1' at 1 invite server -replaces 1 -force

    run_agent web
    eventually serves_with_roots web 2
    eventually at 1 cluster replace 1 2
    eventually lacks '^1 ' at 2 cluster members
    eventually is_signed_for web
}
is_after() { [ "$(date +%s)" -gt "$1" ]; }
serves_with_roots() {
    chancery-agent api fetch x509 -socketPath "$1/public/api.sock" -write "$1" && [ "$(grep -c BEGIN "$1/bundle.0.pem")" = "$2" ]
}

department() {
    first
    at 1 invite department shop -sharedTrustDomain | set_up 2 join
    start 2
    at 1 department update shop -returnWithin 30d
    host 2 till /shop
    eventually retains 2 1
    stop till; stop 2
    # The error of a server that is down must not hide that the other one has an unknown root.
    sed -i "s/^servers = \[/&\"127.0.0.1:$PORT\", /" till/agent.toml
    grep -q ":$PORT" till/agent.toml

    old=$(authority show)
    at 1 localauthority x509 activate -authorityID "$(authority prepare)"
    at 1 localauthority x509 taint -authorityID "$old"
    eventually at 1 localauthority x509 revoke -authorityID "$old" -force

    # The department's CA below the old root expires after seven days.
    stop 1
    skip_days 9
    start 1; start 2
    run_agent till
    eventually serves till
}

"$1"

# shellcheck shell=bash
# The scenarios of restarts.rs.
# shellcheck disable=SC2119 # The flags of first are optional.
set -u
HERE=$(dirname "$0")
# shellcheck source=tests/tests/integration/scenario.sh
. "$HERE/scenario.sh"

SOCKET=$PWD/web/public/api.sock
entry() { at 1 entry "$1" -entryID "$2" -parentID "$S/web" -spiffeID "$S/$2" -selector "${@:3}"; } # verb, name, selector
paths() { sed -n "s|^SPIFFE ID:.*$S||p" | xargs; }
# The paths of the identities that a new process gets; further arguments start that process.
serves() { [ "$("${@:2}" chancery-agent api fetch x509 -timeout 5s -socketPath "$SOCKET" | paths)" = "$1" ]; }
certificate() { chancery-agent api fetch x509 -timeout 30s -socketPath "$SOCKET" -write web >/dev/null && cat web/svid.0.pem; }
has_other_certificate() { local now && now=$(certificate) && [ "$now" != "$1" ]; }
crash() { kill -9 "${PID[$1]}" && stop "$1"; }
join() { first && at 1 invite host web | chancery-agent join -dir web; }
as_user() { setpriv --reuid "$1" --regid "$1" --clear-groups "${@:2}"; }
open_to_users() { chmod 755 . web && mkdir -m 755 bin && install "$BIN/chancery-agent" bin && PATH=$PWD/bin:$PATH; }

outage() {
    join
    run_agent web
    for name in pay gone metrics; do entry create $name "unix:uid:$UID"; done
    eventually serves '/pay /gone /metrics'
    at 1 entry delete -entryID gone
    eventually serves '/pay /metrics'
    local before
    before=$(certificate)
    fails grep -rlF "$(sed -n 2p web/svid.0.key)" web/chancery-agent.data

    stop 1; crash web
    run_agent web
    eventually serves '/pay /metrics'
    [ "$(certificate)" = "$before" ]
    # A start with a date that is 60 days ahead serves nothing, but loses nothing either.
    mkdir clock
    echo 5184000000 >clock/all
    crash web
    : >web.log
    CHANCERY_FAULT_CLOCK_DIR=$PWD/clock run_agent web
    eventually grep -q 'from before the restart' web.log
    serves ''
    rm clock/all
    eventually serves '/pay /metrics'
    # Servers that hang are no different, and neither is a second restart.
    start 1
    eventually has_other_certificate "$before"
    kill -STOP "${PID[1]}"
    stop web; run_agent web
    eventually serves '/pay /metrics'
    kill -CONT "${PID[1]}"

    # A start in another environment has another file, and the earlier one must not count again.
    local memory
    memory=$(mktemp -d -p /dev/shm)
    stop web
    RUNTIME_DIRECTORY=$memory run_agent web
    eventually serves '/pay /metrics'
    rm -r "$memory/cache"
    eventually compgen -G "$memory/cache/svids-*"
    at 1 lock -host web -reason test
    eventually refuses 'no identity' chancery-agent api fetch x509 -socketPath "$SOCKET"
    stop 1; crash web
    rmdir "$memory/cache" "$memory"
    : >web.log
    run_agent web
    eventually grep -q 'cannot reach the cluster.*If all have new addresses' web.log
    serves ''
}

token() { # the kind, the path of an identity, further flags
    chancery-agent api fetch "$1" -spiffeID "$S/$2" "${@:3}" -timeout 10s -socketPath "$SOCKET" | grep -oE 'eyJ[^. ]+\.[^. ]+\.[A-Za-z0-9_-]+'
}
has_token() { [ "$(token "${@:2}")" = "$1" ]; }
has_other_token() { local now && now=$(token "${@:2}") && [ "$now" != "$1" ]; }

tokens() {
    echo 'issuance.enable_wit_svids = true' >>extra
    join
    sed -i '1i enable_wit_svids = true' web/agent.toml
    run_agent web
    for name in pay gone; do entry create $name "unix:uid:$UID" -jwtSVIDTTL 3600; done
    eventually serves '/pay /gone'
    eventually token jwt gone -audience db
    eventually token wit pay
    local jwt wit cache
    jwt=$(token jwt pay -audience db) wit=$(token wit pay) cache=$(<web/chancery-agent.data/agent.cache-path)
    at 1 entry delete -entryID gone
    eventually serves /pay
    eventually grep -qF "$jwt" "$cache.tokens"
    eventually grep -qF "$wit" "$cache.tokens"
    # systemd-logind deletes the folder when the user logs out.
    mv "$RUNTIME_DIRECTORY/cache" "$RUNTIME_DIRECTORY/deleted"
    eventually grep -qF "$jwt" "$cache.tokens"
    eventually grep -qF "$wit" "$cache.tokens"

    stop 1
    for end in crash stop; do
        $end web; run_agent web
        eventually has_token "$jwt" jwt pay -audience db
        eventually has_token "$wit" wit pay
        refuses 'no identity' token jwt gone -audience db
    done
    start 1
    eventually has_other_token "$jwt" jwt pay -audience db
    eventually has_other_token "$wit" wit pay

    stop web
    refuses "Would delete .*$cache" chancery-agent set-aside -dir web
    ls "$cache" "$cache.tokens"
    chancery-agent set-aside -dir web -yes
    fails compgen -G "$cache*"
}

# A busy server may answer too late, so the caller repeats this.
learns_of_a_lock_first() {
    eventually serves /pay || return
    local before status=0
    before=$(certificate)
    stop web
    at 1 lock -host web -reason test
    : >web.log
    run_agent web
    eventually grep -q 'this host is locked' web.log || return
    ! grep 'from before the restart' web.log || status=1
    eventually refuses 'no identity' chancery-agent api fetch x509 -socketPath "$SOCKET" || exit
    at 1 unlock -host web
    eventually certificate || return
    [ "$(<last)" != "$before" ] || exit
    return "$status"
}

locked_while_stopped() {
    join
    run_agent web
    entry create pay "unix:uid:$UID"
    eventually learns_of_a_lock_first
}

starts_locked() {
    join
    run_agent web
    entry create pay "unix:uid:$UID"
    eventually serves /pay
    stop web
    rm "$(<web/chancery-agent.data/agent.cache-path)"
    at 1 lock -host web -reason test
    run_agent web
    eventually refuses 'no identity' chancery-agent api fetch x509 -socketPath "$SOCKET"
    eventually refuses host_locked chancery-agent healthcheck -socketPath "$SOCKET"
    at 1 unlock -host web
    eventually serves /pay
}

first_identity_expires() {
    join
    run_agent web
    entry create short "unix:uid:$UID" -x509SVIDTTL 10
    entry create long "unix:uid:$UID"
    eventually serves '/short /long'
    stop 1; stop web
    run_agent web
    eventually grep -q 'from before the restart' web.log
    eventually serves ''
    local write=(chancery-agent exec -socketPath "$SOCKET" -write files -once)
    eventually "${write[@]}" -timeout 5s -spiffeID "$S/long"
    prints "$S/long" openssl x509 -in files/svid.pem -noout -ext subjectAltName
    refuses 'no identity within' "${write[@]}" -timeout 1s
}

own_svid_expires() {
    echo 'issuance.agent_ttl = "12s"' >>extra
    join
    run_agent web
    entry create pay "unix:uid:$UID"
    eventually serves /pay
    local before
    before=$(certificate)
    stop 1
    eventually grep -q 'returning with the last SVID' web.log
    stop web; run_agent web
    eventually serves /pay
    start 1
    eventually has_other_certificate "$before"
}

updates() {
    join
    run_agent web
    entry create pay "unix:uid:$UID" -dns pay.example.org
    entry create metrics "unix:uid:$UID"
    eventually serves '/pay /metrics'
    chancery-agent api watch -socketPath "$SOCKET" >watched 2>watch.log & PID[watch]=$!
    eventually grep -q /metrics watched
    local before selector
    for selector in "unix:user:$(id -un)" "unix:gid:$(id -g)" "unix:uid:$UID"; do
        before=$(certificate)
        entry update pay "$selector" -dns pay.example.org
        eventually has_other_certificate "$before"
    done
    before=$(certificate)
    entry update pay "unix:uid:$UID" -dns pay.example.org -hint first-choice
    eventually grep -q first-choice watched
    [ "$(certificate)" = "$before" ]
    stop watch
    [[ "$(paths <watched) " =~ ^(/pay\ /metrics\ )+$ ]]
}

name_service() {
    join; open_to_users
    mkdir nss
    cc -shared -fPIC -o nss/libnss_directory.so.2 "$HERE/directory.c"
    printf 'passwd: files directory\ngroup: files directory\nhosts: files\n' >nss/nsswitch.conf
    # shellcheck disable=SC2016 # For the inner shell.
    unshare -m sh -c 'mount --bind "$0/nsswitch.conf" /etc/nsswitch.conf && LD_LIBRARY_PATH=$0 DIRECTORY_STATE=$0 exec "$@"' \
        "$PWD/nss" chancery-agent run -config web/agent.toml >web.log 2>&1 & PID[web]=$!
    entry create number unix:uid:65001
    entry create pay unix:user:svc-pay
    entry create metrics unix:uid:70001
    entry create root unix:user:root
    eventually serves /root

    touch nss/hangs
    serves /number as_user 65001
    serves /root
    serves '' as_user 70001
    grep -q 'name service did not answer' web.log
    touch nss/down
    rm nss/hangs
    setpriv --reuid 70001 --regid 70001 --clear-groups chancery-agent api watch -socketPath "$SOCKET" >watched 2>watch.log & PID[watch]=$!
    eventually prints 'name service failed' chancery-agent healthcheck -socketPath "$SOCKET"
    rm nss/down
    eventually grep -q /metrics watched
    [ "$(paths <watched)" = '/pay /metrics' ]
}

engine() { exec unshare -m bash "$0" engine_with_own_mounts; }
engine_with_own_mounts() {
    join
    printf '[workload_attestor.docker]\ndocker_socket_path = "%s/engine.sock"\n' "$PWD" >>web/agent.toml
    run_agent web
    entry create pay docker:label:app:pay
    entry create metrics "unix:uid:$UID"
    eventually serves /metrics
    # The process looks like that of a container, without a real cgroup.
    local id
    id=$(printf 'a%.0s' {1..64})
    echo "0::/system.slice/docker-$id.scope" >cgroup
    # shellcheck disable=SC2016 # For the inner shell.
    sh -c 'mount --bind cgroup /proc/$$/cgroup && exec chancery-agent api watch -socketPath "$0"' "$SOCKET" >watched 2>watch.log & PID[watch]=$!
    eventually grep -q 'a workload attestor failed' web.log
    python3 - "$id" <<'PYTHON' >engine.log 2>&1 & PID[engine]=$!
import http.server, json, socketserver, sys
class Engine(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.end_headers()
        self.wfile.write(json.dumps({"Id": sys.argv[1], "Config": {"Labels": {"app": "pay"}}}).encode())
    def log_message(self, *_):
        pass
socketserver.ThreadingUnixStreamServer("engine.sock", Engine).serve_forever()
PYTHON
    eventually grep -q /metrics watched
    [ "$(paths <watched)" = '/pay /metrics' ]
}

unmapped_user() {
    join; open_to_users
    unshare -U -r chancery-agent run -config web/agent.toml >web.log 2>&1 & PID[web]=$!
    entry create exporter unix:uid:65534
    entry create group unix:gid:65534
    entry create own unix:uid:0
    eventually serves /own
    refuses 'no identity' as_user 1001 chancery-agent api fetch x509 -socketPath "$SOCKET"
}

"$1"

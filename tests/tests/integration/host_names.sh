# shellcheck shell=bash
# The scenarios of host_names.rs.
# shellcheck disable=SC2119 # The flags of first are optional.
set -u
# shellcheck source=tests/tests/integration/scenario.sh
. "$(dirname "$0")/scenario.sh"

serves() { eventually chancery-agent healthcheck -socketPath "$1/public/api.sock"; }

group() {
    first
    at 1 department create shop
    at 1 invite host shop/pool -count 2 >pool
    at 1 entry create -parentID "$S/shop/pool" -spiffeID "$S/shop/web" -selector "unix:uid:$UID"
    for dir in a b; do chancery-agent join -dir "$dir" <pool >"$dir.joined"; run_agent "$dir"; done
    for dir in a b; do eventually chancery-agent api fetch x509 -socketPath "$dir/public/api.sock"; done
    a=$(grep -oE 'shop/pool@[0-9a-f]{8}' a.joined)
    b=$(grep -oE 'shop/pool@[0-9a-f]{8}' b.joined)
    eventually prints "^$a +online" at 1 host list 127.0.0.1
    prints 'No hosts match' at 1 host list 127.0.0.2
    prints "\"name\":\"shop/pool\".*\"host_name\":\"$a\"" at 1 host list "$a" -output json
    lacks "$b" at 1 host list "$a"
    refuses "ambiguous.*$b" at 1 lock -host shop/pool -reason test
    refuses 'not found' at 1 host show "other@${a#*@}"
    refuses 'invalid name' at 1 invite host "$a"
    eventually prints "id=$S/shop/web .* host=$a" at 1 audit search -actor "$a"

    # A stopped host keeps its agent, and so its name.
    stop a
    at 1 invite host shop/pool | prints 'invitation was not used' chancery-agent join -dir a
    run_agent a; serves a
    prints '^2 attested' at 1 agent count

    prints "Other hosts that joined .*$b" at 1 lock -host "$a" -reason test
    at 1 agent evict -spiffeID "$a"
    prints "^host +$a " at 1 lock list
    at 1 unlock -host "$a"
    eventually prints "id=$S/shop/web .*enrolled-${a#*@}" at 1 audit search -actor "$a"
    lacks "${b#*@}" at 1 audit search -actor "$a"

    at 1 invite admin rita -role administrator -department shop | as rita login -invitation
    as rita lock -host "$b" -reason test
    as rita agent evict -spiffeID "$b"
    prints "^host +$b " as rita lock list
    eventually prints "id=$S/shop/web" as rita audit search -actor "$b"
    as rita unlock -host "$b"
}

department() {
    first
    at 1 invite department shop -sharedTrustDomain | set_up 2 join
    start 2
    for name in shop/h shopping; do at 2 invite host "$name" >invitation; done
    prints "$S/shop/h " at 2 invite list
    grep -q "$S/shop/shopping " out

    server=$(at 1 host list | grep -oE '^department:shop@[0-9a-f]{8}')
    stop 2
    eventually prints "enrolled-${server#*@}" at 1 audit search -actor "$server"
    at 1 agent evict -spiffeID "$server"
}

"$1"

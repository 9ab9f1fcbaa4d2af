# shellcheck shell=bash
# The scenarios of entry_order.rs.
# shellcheck disable=SC2119 # The flags of first are optional.
set -u
# shellcheck source=tests/tests/integration/scenario.sh
. "$(dirname "$0")/scenario.sh"

ask() { chancery-agent api fetch "$@" -timeout 20s -socketPath web/public/api.sock; }
join_web() { at 1 invite host web | chancery-agent join -dir web && run_agent web; }
# The name is both the entry's ID and the path of its SPIFFE ID.
create() { at "${SERVER:-1}" entry create -entryID "$1" -parentID "$S/web" -spiffeID "$S/$1" -selector "unix:uid:$UID" "${@:2}"; }
serves() { # the names in order, the arguments of `api fetch`
    local names
    names=$(ask "${@:2}" | sed -nE "s,^(SPIFFE ID:\s*|token\()$S/([a-z]+).*,\2,p" | xargs)
    echo "served: $names"
    [ "$names" = "$1" ]
}
serves_all() { eventually serves "$1" x509 && serves "$1" jwt -audience "a$RANDOM"; }
run_as() { (exec -a "$1" "${@:3}") >>"$2.log" 2>&1 </dev/null & PID[$2]=$!; } # the program's name, the machine

new_entries() {
    first
    two_more
    join_web
    create z -hint main
    create m
    prints 'entry b has the same hint as the older entry z' create b -hint main
    create a
    serves_all 'z m a'
    [ "$(grep -c 'an older entry has the same hint' web.log)" = 1 ]

    # Without a quorum, an agent that starts with nothing polls.
    stop web
    stop 2
    stop 3
    sed -i "1i cache.directory = \"$PWD/empty\"" web/agent.toml
    run_agent web
    eventually serves 'z m a' x509
    lacks 'from before the restart' cat web.log
}

order_of_spire() {
    first
    set_up 2 init -trustDomain example.org
    start 2
    SERVER=2 create y
    SERVER=2 create x
    chancery migrate data --from-socket "$PWD/2/admin.sock" -socketPath "$PWD/1/admin.sock"
    stop 1
    run_as spire-server 1 chancery run -config 1/chancery.toml
    eventually create z
    create w
    stop 1
    start 1
    create a
    join_web
    serves_all 'w x y z a'
    stop web
    run_as spire-agent web chancery-agent run -config web/agent.toml
    serves_all 'a w x y z'
}

expiry() {
    export CHANCERY_FAULT_CLOCK_DIR=$PWD/clock
    mkdir clock
    first
    join_web
    refuses 'expiry of the entry is in the past: 1970' create past -entryExpiry 3600
    create job -entryExpiry $(($(date +%s) + 600))
    create web
    serves_all 'job web'
    create brief -entryExpiry $(($(date +%s) + 5))
    eventually refuses 'not found' at 1 entry show -entryID brief
    serves_all 'job web'
    stop 1
    echo 700000 >clock/next && mv clock/next clock/skipped
    eventually serves web x509
}

host_ahead() {
    first
    mkdir clock
    CHANCERY_FAULT_CLOCK_DIR=$PWD/clock join_web
    create job -entryExpiry $(($(date +%s) + 600))
    serves_all job
    echo 900000 >clock/next && mv clock/next clock/all
    create web
    serves_all 'job web'
    ask jwt -audience cached >before
    stop 1
    ask jwt -audience cached | cmp - before
}

"$1"

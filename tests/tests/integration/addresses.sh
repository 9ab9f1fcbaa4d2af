# shellcheck shell=bash
# The scenarios of addresses.rs.
# shellcheck disable=SC2119 # The flags of first are optional.
set -u
# shellcheck source=tests/tests/integration/scenario.sh
. "$(dirname "$0")/scenario.sh"

ONE=127.0.0.1:$((PORT + 3))
TWO=127.0.0.1:$((PORT + 6))
KNOWN=web/chancery-agent.data/agent.cluster.json

advertise() { sed -i "/^\[api\]/,/^advertise/s/^advertise.*/advertise = '$2'${3:+\\nexternal_address = \"$3\"}/" "$1/chancery.toml"; }
receives() { # a host, the path of a new entry at server 1
    at 1 entry create -parentID "$S/$1" -spiffeID "$S/$2" -selector "unix:uid:$UID"
    eventually prints "$S/$2" chancery-agent api fetch x509 -socketPath "$1/public/api.sock"
}
restart_web() { stop web; : >web.log; run_agent web; }
web_reports() { eventually refuses "$1" chancery-agent healthcheck -check -socketPath web/public/api.sock; }

other_cluster() {
    set_up 1 init -trustDomain example.org
    advertise 1 "$TWO"
    start 1
    at 1 invite host web -address "$ONE" | chancery-agent join -dir web
    run_agent web
    receives web before

    # From now on, the address that the parent advertises leads to its department.
    at 1 invite department shop -sharedTrustDomain -address "$ONE" | set_up 2 join
    start 2
    eventually grep -r --include agent.json "$TWO" 2
    at 2 localauthority x509 prepare
    receives web after

    # Both remember the cluster, also while the configured address cannot confirm it.
    eventually test -e "$KNOWN"
    stop 1; stop 2; start 2
    restart_web
    eventually refuses "$TWO leads to another cluster" at 2 status -check
    eventually grep 'cannot reach the cluster' web.log
    start 1
    receives web restarted
    web_reports server_of_other_cluster

    # Older agents have stored only the members.
    rm "$KNOWN"
    restart_web
    receives web upgraded
    eventually test -e "$KNOWN"

    stop 2
    sed -i "s/$ONE/$TWO/" 2/*enrolment*
    start 2
    eventually refuses "$TWO leads to this cluster" at 2 status -check
}

restored() {
    first
    host 1 web ''
    eventually test -e "$KNOWN"
    at 1 backup save -file backup
    sed -i "s/$ONE/$TWO/" web/agent.toml
    # The second restore knows nothing of the cluster ID that the first one created.
    for round in once twice; do
        stop 1
        chancery cluster rejoin -config 1/chancery.toml -yes
        chancery backup restore -config 1/chancery.toml -file backup
        start 1
        restart_web
        receives web "$round"
    done
    rm "$KNOWN"
    restart_web
    receives web upgraded
}

external() {
    local inner=inner.invalid:1
    set_up 1 init -trustDomain example.org
    advertise 1 "$inner" "$ONE"
    start 1
    at 1 department create bank
    at 1 department enrol bank -sharedTrustDomain -write bank.json
    grep "$ONE" bank.json
    at 1 invite department shop -sharedTrustDomain | set_up 2 join
    advertise 2 "$inner" "$TWO"
    start 2
    at 1 invite admin alice | as alice login -invitation
    eventually prints 'Added the context' as alice context add-departments
    grep -r "$TWO" alice

    at 1 invite host web | chancery-agent join -dir web
    sed -i '1i log_level = "debug"' web/agent.toml
    run_agent web
    eventually grep 'cannot resolve a name that is not needed' web.log
    receives web outside
    lacks 'cannot resolve the name' cat web.log 2.log

    # A host that came another way still needs the members' names.
    sed -i "s/127.0.0.1:/localhost:/" web/agent.toml
    restart_web
    web_reports server_name_unresolved
}

"$1"

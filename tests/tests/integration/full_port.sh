# shellcheck shell=bash
# The scenario of full_port.rs.
# shellcheck disable=SC2119 # The flags of first are optional.
set -u
# shellcheck source=tests/tests/integration/scenario.sh
. "$(dirname "$0")/scenario.sh"

one_connection() {
    echo 'api.max_connections = 1' >>extra
    first
    sed -i /max_connections/d extra
    for name in a b; do
        at 1 invite host "$name" | chancery-agent join -dir "$name"
        run_agent "$name"
    done
    eventually prints 'connections_refused' sh -c "chancery status -output json -socketPath '$PWD/1/admin.sock' || true"

    at 1 invite admin alice | as alice login -invitation
    as alice invite department shop -sharedTrustDomain | set_up 2 join
    start 2
    verifies 2 shop/db

    # Either host may have got the one connection.
    eventually grep 'its limit of 1 connections, set by api.max_connections' a.log b.log
}

"$1"

# shellcheck shell=bash
# The scenarios of department_keys.rs. Server 1 is the parent, and server 2 the department.
# shellcheck disable=SC2119 # The flags of first are optional.
set -u
# shellcheck source=tests/tests/integration/scenario.sh
. "$(dirname "$0")/scenario.sh"

department() { # the name, its kind
    first
    at 1 invite department "$1" "${2:--sharedTrustDomain}" | set_up 2 join
    start 2
}
jwt_key() { at 2 localauthority jwt show | awk '/Authority ID/ && !found++ { print $3 }'; }
has_health() { prints "\"health\": ?\"$1\"" at 1 cluster children -output json; }

isolated_rotation() {
    local stolen
    department lab -isolated
    stolen=$(jwt_key)
    eventually prints "$stolen" at 1 bundle list -format spiffe

    at 1 lock -host department:lab -reason stolen
    eventually prints estate_outdated at 2 cluster status -output json
    refuses 'parent cluster has not confirmed the new key' at 2 rotate -kind x509 -wait 3s
    refuses 'parent cluster may still pass the old key on' at 2 rotate -compromised -kind jwt -force -wait 1s
    grep -o 'rotate -compromised.*' out | tail -n 1 >resume
    prints "$stolen" at 1 bundle list -format spiffe

    at 1 unlock -host department:lab
    read -ra words <resume
    eventually prints 'old keys are revoked' at 2 "${words[@]}"
    lacks "$stolen" at 1 bundle list -format spiffe
}

interrupted_rotation() {
    local stolen server=$S/chancery/departments/shop
    department shop
    stolen=$(jwt_key)
    stop 2
    refuses 'may still be trusted' at 1 rotate -compromised -downstream "$server" -kind jwt -wait 0s
    stop 1; start 1
    # Nobody has to repeat the command.
    eventually lacks "$stolen" at 1 bundle show -format spiffe
}

revoked_while_off() {
    local stolen
    mkdir clock
    export CHANCERY_FAULT_CLOCK_DIR=$PWD/clock
    department shop
    stolen=$(jwt_key)
    eventually prints "$stolen" at 1 bundle show -format spiffe
    stop 2
    fails at 1 rotate -compromised -downstream "$S/chancery/departments/shop" -kind jwt -wait 0s
    eventually lacks "$stolen" at 1 bundle show -format spiffe
    # Two minutes pass, which the department cannot tell from a jump of its date.
    echo 120000 >clock/new && mv clock/new clock/all
    start 2
    eventually lacks "$stolen" at 2 bundle show -format spiffe
}

second_enrolment() {
    local stolen other
    department shop
    at 2 invite server | set_up 3 join
    start 3
    eventually prints '^2 attested' at 1 agent count
    other=$(at 1 host list | grep -o '^department:shop@[^ ]*' | tail -n 1)
    stolen=$(at 1 host list | grep -o '^department:shop@[^ ]*' | head -n 1)
    at 1 invite admin alice | as alice login -invitation
    prints "other servers of .*$other" at 1 lock -host "$stolen" -reason stolen
    fails as alice host list
    prints "get a CA under the new root: $other\." at 1 rotate -compromised -downstream "$S/chancery/departments/shop" -dryRun
    grep -q 'changed downstream clusters.*department shop' out
}

other_enrolment() {
    department shop
    eventually prints shop at 2 department list
    at 1 department create pay
    at 2 invite server | set_up 3 join
    at 1 department enrol pay -sharedTrustDomain -write - >"$(sed -n 's/^enrolment_file = "\(.*\)"/\1/p' 3/chancery.toml)"
    launch 3
    eventually prints 'enrolment of department pay, but this cluster stays in department shop' at 3 cluster status -output json
    lacks department:pay at 1 host list
}

replaced_enrolment() {
    local file
    department shop
    eventually prints shop at 2 department list
    at 1 department create pay
    file=$(sed -n 's/^enrolment_file = "\(.*\)"/\1/p' 2/chancery.toml)
    cp "$file" shop.json
    at 1 department enrol pay -sharedTrustDomain -write - >"$file"
    eventually prints 'enrolment of department pay, but this cluster stays in department shop' at 2 cluster status -output json
    grep -q enrolment_ignored out
    lacks department:pay at 1 host list
    cat shop.json >"$file"
    eventually lacks enrolment_ignored at 2 cluster status -output json
}

# The steps of "A cluster in the wrong department" in docs/guides/departments.md.
wrong_department() {
    local old cluster
    department shop
    old=$(jwt_key)
    eventually prints "$old" at 1 bundle show -format spiffe
    at 1 department create pay

    stop 2
    chancery set-aside -dir 2 -yes
    cluster=$(at 1 cluster children | grep -oE '[0-9a-f]{8}-[0-9a-f-]{27}')
    eventually at 1 cluster retire-child "$cluster"
    lacks "$old" at 1 bundle show -format spiffe

    at 1 invite department pay -sharedTrustDomain | set_up 2 join
    start 2
    eventually verifies 2 pay/web
    lacks department:shop at 1 host list
}

stopped_department() {
    department shop
    eventually has_health '(healthy|warning)'
    stop 2
    # Without a new record, the last report would count for longer than `eventually` waits.
    eventually has_health unknown
    start 2
    eventually has_health '(healthy|warning)'
}

# Succeeds if the agent begins to speak HTTP/2 with the SVID in this folder.
is_served() {
    sed '1,/END/d' "$1/svid.pem" "$1/bundle.pem" >chain
    printf 'PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n' |
        timeout 3 openssl s_client -quiet -alpn h2 -connect "127.0.0.1:$PORT" -cert "$1/svid.pem" -cert_chain chain -key "$1/key.pem" >answer || true
    [ -s answer ]
}

# The host of server $1 serves a broker with an SVID of that server, and none with an SVID that server $2 signs for path $3.
serves_only_own_broker() {
    local id=$S/shop/proxy broker
    at "$1" invite host web | chancery-agent join -dir web
    printf '[broker]\nbind_address = "127.0.0.1:%s"\n' "$PORT" >>web/agent.toml
    for broker in "$id" "$S/pay/proxy"; do
        cat >>web/agent.toml <<TOML
[[broker.brokers]]
id = "$broker"
allowed_reference_types = [{ type_url = "type.googleapis.com/spiffe.broker.WorkloadPIDReference", allow_over_tcp = true }]
TOML
    done
    run_agent web
    mkdir own forged
    at "$1" x509 mint -spiffeID "$id" -write own
    eventually at "$2" x509 mint -spiffeID "$S$3" -write forged
    eventually is_served own
    eventually refuses_forged_broker
}
# On a busy machine, an attempt can end before the agent has seen the certificate.
refuses_forged_broker() {
    if is_served forged; then exit 1; fi
    grep 'the CA of another cluster signed' web.log
}

forged_broker() {
    department shop
    serves_only_own_broker 1 2 /shop/proxy
}

sibling_broker() {
    department shop
    at 1 department create pay
    at 1 invite department pay -sharedTrustDomain | set_up 3 join
    start 3
    serves_only_own_broker 2 3 /pay/proxy
    # A new CA of a department does not change the trust bundle.
    local new
    new=$(at 2 localauthority x509 prepare | awk '/Authority ID/ && !seen++ { print $3 }')
    eventually at 2 localauthority x509 activate -authorityID "$new"
    at 2 x509 mint -spiffeID "$S/shop/proxy" -write own
    eventually is_served own
}

"$1"

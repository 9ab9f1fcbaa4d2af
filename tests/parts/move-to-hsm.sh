# shellcheck shell=bash
# The step of tests/parts/runbooks that types docs/guides/keys.md#move-to-an-hsm. Sourced.
# shellcheck disable=SC2154 # That script sets members.

# The members have their keys in files, and a token from prepare_hsm.
move_to_hsm() { # shared or per-node, a host whose agent is off during the move
    local host first=${members[0]} command='migrate shared' revoke
    [ "$1" = shared ] || command='gets a root of its own'
    revoke=$(block guides/keys revokeFileKeys)
    on "$2" systemctl stop chancery-agent
    type_on "$first" 'chancery bundle show >file-roots.pem'

    for host in "${members[@]}"; do
        type_on "$host" "$(block guides/keys 'backend = "disk"')"
        eventually "$host" 'chancery healthcheck'
    done
    type_on "$first" 'chancery bundle show | cmp - file-roots.pem'
    type_on "$first" "$(block guides/keys "$command")"
    eventually "$first" 'chancery status | grep "in an HSM; trusted CAs with keys from files"'

    type_on "$first" "if $revoke -kind x509 -wait 20s 2>why; then false; fi; cat why; grep 'the new root.*/$2' why"
    on "$2" systemctl start chancery-agent
    eventually "$2" 'chancery-agent healthcheck'
    # After a restore or a lost node, also of the department, the runbook offers -force. Hosts are always waited for.
    eventually "$first" "$revoke -wait 30s 2>why ||
        { cat why; ! grep -E '^  .*(offline hosts|these hold).*/host-' why && grep -E 'not recorded|department' why && $revoke -force -wait 30s; }"
    eventually "$first" 'chancery status >status; cat status; if grep "from files" status; then false; fi'
    type_on "$first" 'chancery bundle show >hsm-roots.pem; if openssl verify -CAfile hsm-roots.pem file-roots.pem; then false; fi'

    for host in "${members[@]}"; do
        type_on "$host" "$(block guides/keys 'keys-passphrase')"
        eventually "$host" 'chancery healthcheck'
    done
}

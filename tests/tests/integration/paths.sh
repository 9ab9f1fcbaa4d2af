# shellcheck shell=bash
# The scenarios of paths.rs.
set -u
# shellcheck source=tests/tests/integration/scenario.sh
. "$(dirname "$0")/scenario.sh"

to_full_disk() { "$@" >/dev/full; }
# Leaves the command's standard output in `file`, and its standard error in `text`.
writes() {
    refuses 'No space left' to_full_disk "$@"
    "$@" >file 2>text
    test ! -e ./-
}
is_archive() { gzip -t <file && prints versions.txt tar -tzf file; }

files() {
    echo 'issuance.enable_wit_svids = true' >>extra
    set_up 1 init -trustDomain example.org
    start 1
    eventually at 1 department create shop
    for format in pretty json; do
        writes at 1 department enrol shop -sharedTrustDomain -write - -o "$format"
        grep nodes text
        printf '%s\n' 'trust_domain = "example.org"' 'data_dir = "shop"' "api.address = '127.0.0.1:$((PORT + 6))'" "api.admin_socket = '$PWD/socket'" \
            'keys.backend = "memory"' 'upstream.enrolment_file = "file"' >shop.toml
        chancery validate -config shop.toml
        writes at 1 debug bundle -file - -o "$format"
        is_archive
        writes at 1 jwt mint -spiffeID "$S/web" -audience db -write - -o "$format"
        at 1 jwt inspect <file
    done
    writes at 1 x509 mint -spiffeID "$S/web" -write -
    grep -q 'PRIVATE KEY' file
    writes at 1 wit mint -spiffeID "$S/web" -write -
    grep -q eyJ file
    at 1 swarm create bots -minter "$S/supervisor"
    writes at 1 swarm mint bots -task one -write -
    grep -q "$S/swarm/bots" file
    writes at 1 backup save -file -
    chancery backup verify -file file

    writes chancery backup recovery-key -config 1/chancery.toml -replace -file -
    test "$(wc -l <file)" = 2
    lacks AGE-SECRET cat text
    # If the new key cannot be written, the current key must stay in use.
    refuses 'No space left' to_full_disk chancery backup recovery-key -config 1/chancery.toml -replace -file - -o json
    chancery backup full -config 1/chancery.toml -directory .
    chancery backup verify -file ./*.age -recoveryKeyFile file

    echo 'server { trust_domain = "example.org" }' >server.conf
    writes chancery migrate config server.conf -out -
    grep '^trust_domain' file
    echo 'agent { trust_domain = "example.org" }' >agent.conf
    writes chancery-agent migrate config agent.conf -out -
    grep '^trust_domain' file
    host 1 web-1 ''
    writes chancery-agent debug bundle -socketPath web-1/public/api.sock -file -
    is_archive

    at 1 jwt mint -spiffeID "$S/web" -audience db -write ./-
    test -s ./-
}

folders() {
    local line words
    for line in 'at 1 '{'oidc export -write','swarm jwks a -write','backup save -directory','audit archive','audit export -cursor'} \
        'chancery '{'backup full -directory','init -dir','init -dir 1 -recoveryKeyFile','man -dir'} \
        'chancery-agent '{'api fetch '{x509,wit,bundles},exec}' -socketPath 1/api.sock -write' \
        'chancery-agent join -dir' 'chancery-load merge --report'; do
        read -ra words <<<"$line"
        refuses 'cannot be standard' "${words[@]}" -
    done
    test ! -e ./-
}

# Checks each paragraph of standard input, together with the file `base`. `@` stands for a path: first a missing file, and then a
# pipe without a writer, which blocks a program that opens it. Each path key in the generated reference must occur.
opens_nothing() { # the command
    local part path key count=0
    tee all | awk -v RS= '{ print > ("part-" NR) }'
    mkdir pipes
    mkfifo pipes/{1..99}
    for part in part-*; do
        for path in missing pipes; do
            awk -v folder="$PWD/$path" '{ gsub("@", "\"" folder "/" NR "\""); print }' base "$part" >config.toml
            prints 'is valid' timeout 60 "$@" -config config.toml
        done
    done
    test ! -e missing
    while read -r key; do
        grep -qE "^${key/'[].'/ = .*[ ]} = \[?@" base all || { echo "add the key $key to this test"; return 1; }
        count=$((count + 1))
    done < <("$1" reference keys | awk -F ' *[|] *`?|` [|] ' '$3 ~ /^(absolute )?path(,|$)/ || $2 ~ /_paths$/ { print $2 }')
    test "$count" -gt 30
}

server_keys() {
    printf '%s\n' 'trust_domain = "example.org"' 'data_dir = @' 'api.address = "127.0.0.1:8081"' >base
    opens_nothing chancery k8s validate <"$(dirname "$0")/paths_server.txt"
}

agent_keys() {
    local check=(chancery-agent validate -configOnly)
    printf '%s\n' 'trust_domain = "example.org"' 'servers = "127.0.0.1:1"' 'data_dir = @' 'trust_bundle_path = @' >base
    opens_nothing "${check[@]}" <"$(dirname "$0")/paths_agent.txt"

    local digest
    digest=CHANCERY_AGENT_CONFIG_SHA256=$(sha256sum config.toml | cut -c -64)
    env "$digest" "${check[@]}" -config config.toml
    echo 'log_levle = "debug"' >>config.toml
    refuses 'log_levle: unknown key' "${check[@]}" -config config.toml
    refuses 'not the one in CHANCERY_AGENT_CONFIG_SHA256' env "$digest" chancery-agent run -config config.toml
}

"$1"

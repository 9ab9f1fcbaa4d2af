# shellcheck shell=bash
# The scenarios of key_types.rs.
# shellcheck disable=SC2119 # The flags of first are optional.
set -u
# shellcheck source=tests/tests/integration/scenario.sh
. "$(dirname "$0")/scenario.sh"

has_keys() { # a chain, the sizes of its keys
    local sizes
    sizes=$(openssl crl2pkcs7 -nocrl -certfile "$1" | openssl pkcs7 -print_certs -text | grep -oP 'Public-Key: \(\K\d+' | xargs)
    [ "$sizes" = "$2" ] || { echo "$1 has keys of $sizes bits"; return 1; }
}
is_pair() { cmp <(openssl x509 -in "$1" -noout -pubkey) <(openssl pkey -in "$2" -pubout); }
mints() { # the server, the sizes, flags
    mkdir -p svid && at "$1" x509 mint -spiffeID "$S/shop/web" -write svid "${@:3}" &&
        has_keys svid/svid.pem "$2" && is_pair svid/svid.pem svid/key.pem
}

workloads() {
    first
    host 1 h ''
    has_keys h/svid.0.pem 256
    # More entries than fit into one batch of RSA keys.
    for n in 1 2 3 4; do at 1 entry create -parentID "$S/h" -spiffeID "$S/w$n" -selector "unix:uid:$UID"; done
    at 1 entry create -parentID "$S/h" -spiffeID "$S/stored" -storeSVID -selector file:name:stored
    echo secret >password
    mkdir store
    original=$(<h/agent.toml)
    for type in ec-p384 rsa-2048; do
        bits=${type##*[-p]}
        stop h
        printf '%s\n' "workload_x509_svid_key_type = '$type'" "svid_store.file.directory = '$PWD/store'" "$original" >h/agent.toml
        run_agent h
        eventually prints 'Received 5 svids' chancery-agent api fetch x509 -socketPath h/public/api.sock -write h
        for n in 0 1 2 3 4; do has_keys "h/svid.$n.pem" "$bits"; is_pair "h/svid.$n.pem" "h/svid.$n.key"; done
        # This purpose needs the key usage keyEncipherment, as some programs that ask for RSA do.
        [ "$type" != rsa-2048 ] || openssl verify -purpose nssslserver -CAfile h/bundle.0.pem h/svid.0.pem
        eventually has_keys store/stored/current/svid.pem "$bits"

        chancery-agent exec -socketPath h/public/api.sock -write . -once -pkcs12File svid.p12 -pkcs12PasswordFile password
        openssl pkcs12 -in svid.p12 -passin file:password -nodes -clcerts -out p12.pem
        has_keys p12.pem "$bits"
        is_pair p12.pem p12.pem
        mints 1 "$bits" -keyType "$type"
    done
    sed -i s/rsa-2048/rsa-1024/ h/agent.toml
    refuses 'workload_x509_svid_key_type: must be' chancery-agent validate -config h/agent.toml
    refuses 'must be "ec-p256"' at 1 x509 mint -spiffeID "$S/web" -keyType rsa-1024
    refuses 'cannot be used with' chancery-agent exec -socketPath h/public/api.sock -keyType ec-p384 -- true
}

intermediates() {
    printf '%s\n' '[issuance]' 'mode = "intermediate"' 'ca_key_type = "ec-p384"' >>extra
    first
    eventually mints 1 '256 256'

    echo 'intermediate_key_type = "ec-p384"' >>extra
    at 1 invite department shop -sharedTrustDomain | set_up 2 join
    start 2
    eventually mints 2 '384 384 384' -keyType ec-p384
    # Level 4 asks for 192 bits of security from each key and signature.
    openssl verify -auth_level 4 -CAfile <(at 1 bundle show) -untrusted svid/svid.pem svid/svid.pem

    sed -i s/ec-p384/ec-p256/ 1/chancery.toml
    at 1 config reload
    prints 'ca_key_type has changed, but the old value' at 1 rotate -dryRun
}

"$1"

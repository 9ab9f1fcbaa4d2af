# shellcheck shell=bash
# The scenarios of settings.rs.
# shellcheck disable=SC2119,SC2129,SC2317 # The helpers call functions by name, and their arguments are optional.
set -u
# shellcheck source=tests/tests/integration/scenario.sh
. "$(dirname "$0")/../scenario.sh"

second() { at 1 invite server | set_up 2 join; start 2; }

listeners() {
    echo "issuance.jwt_issuer = 'https://oidc.example.org'" >>extra
    echo "oidc.listen_socket_path = '$PWD/oidc-1.sock'" >>extra
    echo "federation.bundle_endpoint = { address = '127.0.0.1:$PORT', refresh_hint = '1s' }" >>extra
    first
    sed -i '/oidc/d; /federation/d' extra
    second
    eventually prints 'node 2 has no listener in \[oidc\], but node 1' at 2 status
    prints 'node 2 has no listener in \[federation.bundle_endpoint\]' at 2 status

    cp 2/chancery.toml before
    sed -i "/^\[federation.bundle_endpoint\]/a address = '127.0.0.1:$((PORT + 1))'" 2/chancery.toml
    printf '[oidc]\nlisten_socket_path = "%s"\n' "$PWD/oidc-2.sock" >>2/chancery.toml
    at 1 config reload -dryRun
    lacks restart_needed at 1 status
    at 1 config reload
    eventually prints 'restart_needed.*node 2' at 1 status
    cp 2/chancery.toml after; cp before 2/chancery.toml
    at 1 config reload
    eventually lacks restart_needed at 1 status
    cp after 2/chancery.toml
    stop 2; start 2
    is_well 1
}

platform_ca() {
    for name in web ca; do
        openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout $name.key -out $name.pem -subj /CN=$name -addext subjectAltName=IP:127.0.0.1
    done
    mkdir .well-known
    printf '{"issuer":"https://127.0.0.1:%s","jwks_uri":"https://127.0.0.1:%s/keys"}' "$PORT" "$PORT" >.well-known/openid-configuration
    modulus=$(openssl genrsa 2048 | openssl rsa -noout -modulus | cut -d= -f2 | basenc -d --base16 | basenc --base64url -w0 | tr -d =)
    printf '{"keys":[{"kty":"RSA","kid":"a","e":"AQAB","n":"%s"}]}' "$modulus" >keys
    openssl s_server -WWW -accept "127.0.0.1:$PORT" -cert web.pem -key web.key >platform.log 2>&1 & PID[platform]=$!
    echo "issuance.jwt_issuer = 'https://oidc.other.org'
platforms = [{ name = 'ci', preset = 'gitlab', issuer = 'https://127.0.0.1:$PORT', claims.namespace_id = '7', ca_file = '$PWD/ca.pem' }]" >>extra
    set_up 2 init -trustDomain other.org
    start 2
    eventually prints 'its platforms need one' at 2 status
    printf '[oidc]\nlisten_socket_path = "%s"\n' "$PWD/oidc.sock" >>2/chancery.toml
    stop 2; start 2
    eventually prints platform_failing at 2 status
    cp web.pem ca.pem
    prints 'applied: platforms' at 2 config reload
    eventually lacks platform_failing at 2 status
}

validation() {
    validate() { chancery validate -config 1/chancery.toml; }
    first
    lacks warning validate
    mv 1/chancery.keys-passphrase previous
    echo 'not the passphrase of these keys' >1/chancery.keys-passphrase
    refuses 'keys.disk.passphrase_file: .*\.key' validate
    sed -i "/^\[keys.disk\]/a previous_passphrase_file = '$PWD/previous'" 1/chancery.toml
    find 1 -name '*.key' -exec sha256sum {} + >sums
    printf '[federation.bundle_endpoint]\naddress = "127.0.0.1:%s"\nrefresh_hint = "553h"\n' "$PORT" >>1/chancery.toml
    prints 'warning: federation.bundle_endpoint.refresh_hint: is 553h.* 552h' validate
    sha256sum --check sums
}

mistyped_paths() {
    validate() { sed "$1" good >"${2:-1/chancery.toml}" && chancery validate -config "${2:-1/chancery.toml}"; }
    first
    cp 1/chancery.toml good
    mkdir empty
    refuses 'data_dir: .*/empty does not have the data of the server that runs' validate "/^data_dir/s|=.*|= '$PWD/empty'|" copy.toml
    refuses 'keys.disk.directory: .*/typo does not have the CA keys' validate 's/chancery.keys"/typo"/'
    stop 1
    refuses 'data_dir: .*/typo does not have the data of this server, which is in' validate 's/chancery.data"/typo"/'
    refuses 'data_dir: .*/typo does not exist, although' validate 's/chancery.data"/typo"/' copy.toml
    refuses 'keys.disk.directory: .*/empty does not have the CA keys' validate "/^directory/s|=.*|= '$PWD/empty'|"
    refuses 'keys.disk.directory: is missing' validate 's/"disk"/"memory"/; /^\[keys.disk\]/,/^$/d'
    refuses 'audit.directory: .*/typo does not have the audit log' validate "1a audit.directory = '$PWD/typo'"

    mv 1/chancery.keys 1/keys
    mv 1/chancery.data 1/data
    refuses 'keys.disk.directory: .*/typo does not have the CA keys' validate 's/chancery.data"/data"/; s/chancery.keys"/typo"/'
    validate 's/chancery.data"/data"/; s/chancery.keys"/keys"/'
    start 1
    is_well 1
}

removed() {
    # The check of the package's unit, with this server's folder.
    unit_starts() { sed -n 's|/var/lib/chancery|2/chancery.data|; s/^ExecCondition=//p' "$(dirname "$0")/../../../../deploy/debian/chancery.service" | sh; }
    first; second
    unit_starts
    at 1 cluster remove 2
    eventually grep 'Error: node 2 was removed' 2.log
    stop 2
    refuses 'node 2 was removed' unit_starts
    refuses 'node 2 was removed.*let it join' chancery run -config 2/chancery.toml
    prints 'chancery invite server' chancery cluster rejoin -config 2/chancery.toml -yes
    unit_starts
    second
    is_well 1
}

"$1"

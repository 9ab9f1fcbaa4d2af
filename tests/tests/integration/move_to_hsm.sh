# shellcheck shell=bash
# The scenarios of move_to_hsm.rs.
# shellcheck disable=SC2119 # The flags of first are optional.
set -u
# shellcheck source=tests/tests/integration/scenario.sh
. "$(dirname "$0")/scenario.sh"

configure_hsm() {
    mkdir tokens etc
    echo "directories.tokendir = $PWD/tokens" >softhsm2.conf
    export SOFTHSM2_CONF="$PWD/softhsm2.conf"
    echo only-for-tests >etc/pin
    echo officer-for-tests >so-pin
    sed -i 's/^backend = "disk"/backend = "pkcs11"/' 1/chancery.toml
    printf '[keys.pkcs11]\nmodule = "%s"\ntoken_label = "chancery"\npin_file = "%s"\n' "$MODULE" "$PWD/etc/pin" >>1/chancery.toml
    chancery hsm init -config 1/chancery.toml -soPinFile so-pin
    chancery hsm check -config 1/chancery.toml
}
remove_key_files() { sed -i '/^\[keys.disk\]/,/^$/d' 1/chancery.toml; }
active() { at 1 localauthority x509 show | awk '/Authority ID/ && !seen++ { print $3 }'; }
serves() {
    chancery-agent api fetch x509 -socketPath "$1/public/api.sock" -write "$1" &&
        cmp <(at 1 bundle show) "$1/bundle.0.pem" &&
        openssl verify -CAfile "$1/bundle.0.pem" "$1/svid.0.pem"
}

shared() {
    # Without returns, only the old key lets the host verify the server.
    echo 'agents.return_within = "0s"' >>extra
    echo "federation.bundle_endpoint = { address = '127.0.0.1:$PORT', profile = 'https_spiffe', refresh_hint = '20s' }" >>extra
    first
    host 1 asleep ''
    old=$(active)
    stop asleep; stop 1
    configure_hsm
    start 1
    roots 1 1
    eventually refuses 'CA keys in files still sign' at 1 status -check
    refuses 'still signs with a key in a file' at 1 rotate -revokeFileKeys

    began=$SECONDS
    at 1 localauthority migrate shared
    # Partners get the refresh hint, not only the agents' 15 s.
    [ $((SECONDS - began)) -ge 19 ]
    new=$(active)
    stop 1; start 1
    prints "in an HSM; trusted CAs with keys from files: $old\$" at 1 status
    eventually refuses 'rotate -revokeFileKeys' at 1 status -check
    refuses "the new root.*$S/asleep" at 1 rotate -revokeFileKeys -kind x509 -wait 3s
    run_agent asleep
    eventually serves asleep

    at 1 rotate -revokeFileKeys
    roots 1 1
    [ "$(active)" = "$new" ]
    eventually lacks 'from files' at 1 status
    lacks '"reason":"compromised"' at 1 audit search -log admin -output json
    remove_key_files
    stop 1; start 1
    eventually serves asleep
    verifies 1 web
}

# As under the package's unit, which cannot write to /etc.
launch_with_read_only_record() {
    local confined=()
    chmod 0400 etc/pin.tried
    [ ! -w etc/pin.tried ] || confined=(setpriv --bounding-set -all --inh-caps -all)
    "${confined[@]}" chancery run -config 1/chancery.toml >>1.log 2>&1 & PID[1]=$!
}

read_only_record() {
    set_up 1 init -trustDomain example.org
    remove_key_files
    configure_hsm
    echo a-wrong-pin >etc/pin
    refuses CKR_PIN_INCORRECT chancery hsm check -config 1/chancery.toml
    # A login with another record resets the token's own count of failed attempts.
    echo only-for-tests | tee etc/pin >other-pin
    sed 's,etc/pin,other-pin,' 1/chancery.toml >other.toml
    chancery hsm check -config other.toml -retryPin
    launch_with_read_only_record
    eventually grep 'pin.tried has a failed attempt' 1.log
    stop 1

    chmod 0600 etc/pin.tried
    chancery hsm check -config 1/chancery.toml -retryPin
    launch_with_read_only_record
    eventually at 1 healthcheck
}

"$1"

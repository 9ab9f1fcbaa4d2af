# shellcheck shell=bash
# The scenarios of rotations.rs.
# shellcheck disable=SC2119 # The flags of first are optional.
set -u
# shellcheck source=tests/tests/integration/incident_steps.sh
. "$(dirname "$0")/incident_steps.sh"

key_files() { find "$1" -path '*keys/*.key' | sort; }
has_keys() { [ "$(key_files "$1" | wc -l)" = "$2" ]; }
authority() { at 1 localauthority x509 "$1" | awk '/Authority ID/ && !seen++ { print $3 }'; }
has_bundle() { at "$1" bundle show | cmp - "$2"; }
is_replaced() { roots 1 1 && ! has_bundle 1 "$1"; }
join() { at "$1" invite server | set_up "$2" join; start "$2"; }
leader() { at "$1" cluster status -output json | grep -oE '"leader": ?"?[0-9]+' | grep -oE '[0-9]+'; }

one_root() {
    first
    at 1 bundle show >before.pem
    two_more
    for n in 1 2 3; do has_bundle "$n" before.pem; verifies "$n" web; eventually has_keys "$n" 2; done
    eventually prints key_sent at 1 audit search -log admin -output json
    grep -q key_received out
    # Each server has its own passphrase.
    refuses differ cmp "$(key_files 1 | head -n 1)" "$(key_files 2 | head -n 1)"

    stop 3
    key_files 3 | xargs rm
    start 3
    eventually has_keys 3 2
    stop 1
    eventually at 3 x509 mint -spiffeID "$S/web" -write svid
    openssl verify -CAfile before.pem svid/svid.pem
}

removals() {
    echo 'issuance.stale_issuance_limit = "10s"' >>extra
    first; two_more
    at 1 bundle show >before.pem
    eventually has_keys 3 2
    prints 'deletes its copies' at 1 cluster remove -allowEven 3
    eventually has_keys 3 0

    join 1 4
    crash 4
    eventually at 1 cluster remove -allowEven -diskDestroyed 4
    lacks begin_rotation at 1 audit search -log admin -output json
    has_bundle 1 before.pem

    join 1 5
    crash 5
    prints rotation at 1 cluster remove -allowEven 5
    eventually is_replaced before.pem
    eventually verifies 2 web
}

department_removal() {
    echo 'issuance.stale_issuance_limit = "10s"' >>extra
    first
    at 1 invite department shop -sharedTrustDomain -count 2 | set_up 2 join
    start 2
    at 2 invite server | set_up 3 join
    start 3
    crash 3
    eventually prints 'unreachable|not answer' at 2 cluster status
    prints 'old CA certificate stays valid' at 2 cluster remove 2
    eventually prints 'Rotation.*disk of a removed server' at 2 status
}

unattended() {
    first; two_more
    host 1 web-1 ''
    at 1 bundle show >before.pem
    # A host that has just called, and does not confirm, delays the new key.
    kill -STOP "${PID[web-1]}"
    refuses 'not confirmed the new root' at 1 rotate -kind x509 -wait 3s
    prints cancelled at 2 rotate -cancel
    has_bundle 2 before.pem

    refuses 'continues by itself' at 1 rotate -retire -kind x509 -wait 0s
    read -ra resume < <(grep -om1 'rotate -retire -resume [-0-9a-f]*' out)
    eventually prints "Rotation.*$S/web-1" at 2 status
    n=$(leader 1)
    crash "$n"
    start "$n"
    kill -CONT "${PID[web-1]}"
    eventually is_replaced before.pem
    prints 'old keys are revoked' at 3 "${resume[@]}"
    refuses 'no rotation is open' at 1 rotate -cancel
    chancery-agent api fetch x509 -socketPath web-1/public/api.sock -write web-1
    has_bundle 1 web-1/bundle.0.pem
}

theft() {
    first
    join 1 2
    join 2 3
    host 1 web-1 ''
    register 1 web-1 deploy -admin
    eventually copy_svid web-1 "$S/deploy" stolen
    administers stolen
    at 1 invite host late >invitation

    # Node 2 was invited on this admin socket, but node 3 was not.
    refuses 'nothing has changed.*confirm the others: -confirmServer 3( |$)' at 1 rotate -compromised
    administers stolen
    refuses 'may still be trusted' at 1 rotate -compromised -confirmServer 3 -wait 0s
    id=$(rotation_id)
    refuses PermissionDenied administers stolen
    refuses 'was revoked' chancery-agent join -dir late <invitation

    prints 'old keys are revoked' at 1 rotate -compromised -resume "$id" -force -wait 1s
    chancery-agent api fetch x509 -socketPath web-1/public/api.sock -write web-1
    refuses 'unable to get local issuer' openssl verify -CAfile web-1/bundle.0.pem stolen/svid.pem
    copy_svid web-1 "$S/deploy" honest
    administers honest

    at 1 bundle show | at 1 bundle set -id spiffe://planted.test
    at 1 federation create -trustDomain fetched.test -bundleEndpointProfile https_web -bundleEndpointURL "https://127.0.0.1:$((PORT + 3))"
    prints 'Bundles of other trust domains.*: planted.test' at 1 rotate -compromised -dryRun
    grep -q 'Federation relationships.*: fetched.test' out
}

# Mints an SVID into this folder. It fails if the SVID is below the root in before.pem.
mints_below_new_root() { # the server, a folder
    mkdir -p "$2"
    at "$1" x509 mint -spiffeID "$S/shop/forged" -write "$2" &&
        refuses 'unable to get local issuer' openssl verify -CAfile before.pem -untrusted "$2/svid.pem" "$2/svid.pem"
}

second_theft() {
    local id second root dir
    first
    at 1 invite department shop -sharedTrustDomain | set_up 2 join
    start 2
    at 1 bundle show >before.pem
    root=$(authority show)
    # The rotation waits for this SVID.
    verifies 1 minted
    refuses 'may still be trusted' at 1 rotate -compromised -wait 0s
    id=$(rotation_id)
    eventually mints_below_new_root 1 of-parent
    eventually mints_below_new_root 2 of-department

    refuses "nothing has changed.*-resume $id .*-restart $id " at 1 rotate -compromised -force -wait 1s
    refuses 'nothing has changed' at 1 rotate -compromised -kind jwt
    prints "warning: .*-restart $id " at 1 rotate -compromised -dryRun
    eventually prints "rotate -compromised -resume $id" at 1 cluster status -output json
    refuses 'may still be trusted' at 1 rotate -compromised -restart "$id" -wait 0s
    second=$(rotation_id)
    refuses "names another rotation.*-resume $second " at 1 rotate -compromised -restart "$id" -wait 0s
    refuses 'not the ID' at 1 rotate -compromised -resume "$id"

    prints 'x509: done; the old keys are revoked' at 1 rotate -compromised -resume "$second" -force -wait 1s
    grep -q "revoked $root" out
    refuses "nothing has changed.*which is done.*-resume $second " at 1 rotate -compromised -restart "$id" -wait 0s
    at 1 bundle show >after.pem
    for dir in svid of-parent of-department; do
        refuses 'unable to get local issuer' openssl verify -CAfile after.pem -untrusted "$dir/svid.pem" "$dir/svid.pem"
    done
    eventually verifies 2 shop/web

    # A later rotation does not print the steps of this one.
    refuses 'may still be trusted' at 1 rotate -compromised -kind x509 -wait 0s
    fails grep "$root" out
    refuses 'does not cover' at 1 rotate -compromised -resume "$(rotation_id)" -kind jwt
}

theft_with_broken_key_directory() {
    first; two_more
    for n in 1 2 3; do eventually has_keys "$n" 2; done
    at 1 bundle show >before.pem
    local broken other keys
    broken=$(leader 1) other=$((broken % 3 + 1))
    keys=$(dirname "$(key_files "$broken" | head -n 1)")
    # Permissions would not stop root.
    mv "$keys" away
    touch "$keys"

    prints 'x509: done; the old keys are revoked' at "$other" rotate -compromised -wait 4m -confirmServer 1 -confirmServer 2 -confirmServer 3
    eventually is_replaced before.pem
    eventually verifies "$other" web
    eventually prints "^$broken .* not ready " at "$other" cluster members
    # Without growing pauses, it would have asked for its two keys hundreds of times.
    prints key_sent at "$other" audit search -log admin -event key_sent -limit 0
    [ "$(grep -c key_sent out)" -lt 60 ]

    rm "$keys"
    mv away "$keys"
    eventually verifies "$broken" web
}

theft_with_server_down() {
    echo 'issuance.stale_issuance_limit = "4s"' >>extra
    first; two_more
    eventually has_keys 3 2
    at 1 bundle show >before.pem
    crash 3
    eventually prints '^3 .*unreachable' at 1 cluster members
    eventually at 1 entry create -parentID "$S/host" -spiffeID "$S/web" -selector unix:uid:1
    prints 'x509: done; the old keys are revoked' at 1 rotate -compromised -wait 4m
    grep 'warning: x509: node 3 has not confirmed the revocation' out
    is_replaced before.pem
    start 3
    eventually verifies 3 web
}

upstream_root() {
    openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj "/CN=$1" -days 30 -addext keyUsage=keyCertSign,cRLSign -keyout ca.key -out ca.pem
}

# The steps of SPIRE's suite force-rotation-upstream-authority, without its pauses.
upstream() {
    upstream_root old
    echo "upstream = { authority = 'disk', disk = { cert_file_path = '$PWD/ca.pem', key_file_path = '$PWD/ca.key' } }" >>extra
    first
    host 1 web-1 ''
    old=$(at 1 localauthority x509 show | awk '/Upstream authority/ && !seen++ { print $NF }')
    upstream_root new
    at 1 localauthority x509 activate -authorityID "$(authority prepare)"
    at 1 upstreamauthority taint -subjectKeyID "$old"
    at 1 upstreamauthority revoke -subjectKeyID "$old"
    has_bundle 1 ca.pem
}

"$1"

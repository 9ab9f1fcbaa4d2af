# shellcheck shell=bash
# The scenarios of linters.rs. ZLINT is that program, and PYTHON has pkilint.
# shellcheck disable=SC2119 # The flags of first are optional.
set -u
# shellcheck source=tests/tests/integration/scenario.sh
. "$(dirname "$0")/scenario.sh"

mkdir certificates

# Keeps each certificate of standard input once, in a file whose name says where it came from first.
keep() {
    awk -v name="$1" '/BEGIN CERT/ { file = name "-" n++ ".part" } file { print >file } /END CERT/ { file = "" }'
    for part in "$1"-*.part; do
        if grep -qFx "$(sha256sum <"$part")" kept 2>/dev/null; then continue; fi
        sha256sum <"$part" >>kept
        mv "$part" "certificates/${part%.part}.pem"
    done
}
keep_minted() { mkdir -p svid && eventually at "$2" x509 mint -write svid "${@:3}" && keep "$1" <svid/svid.pem; }
keep_served() { openssl s_client -connect "127.0.0.1:$2" -alpn h2 -showcerts </dev/null 2>/dev/null >served || true; keep "$1" <served; }

# The one excuse: pkilint's parser of URIs does not know the scheme `spiffe`.
pkilint() {
    "$PYTHON" -W ignore - "$@" <<'PYTHON' | grep -vE '^\s*$|^node_path,|,pkix.invalid_uri_syntax,"Invalid URI syntax: ""spiffe://'
import sys
from pkilint.bin import lint_pkix_cert

for path in sys.argv[1:]:
    print(path)
    lint_pkix_cert.main(["lint", "--severity", "WARNING", "--format", "CSV", path])
PYTHON
}
# The rules of browsers, of the CA/Browser Forum and of ETSI apply only to public CAs.
zlint() {
    for file; do
        echo "$file"
        "$ZLINT" -excludeSources Apple,CABF_BR,CABF_CS_BR,CABF_EV,CABF_SMIME_BR,Chrome,ETSI_ESI,Mozilla "$file" >results
        grep -q '"result":"pass"' results || echo 'no lint has passed'
        grep -oP '"\K\w+(?=":\{"result":"(warn|error|fatal)")' results || true
    done
}
pass() { # the number of certificates
    printf '%s\n' certificates/*.pem | tee listed
    [ "$(wc -l <listed)" = "$1" ]
    { pkilint certificates/*.pem; zlint certificates/*.pem; } | diff <(cat listed listed) -
}

leaves() {
    first
    host 1 h ''
    local long=a-very-long-service-name-for-payments.a-long-namespace-name.svc.example.org n=0
    create() { at 1 entry create -parentID "$S/h" -spiffeID "$S/w$((n++))" -selector "unix:uid:$UID" "$@"; }
    create -dns web.example.org -dns www.example.org
    create -dns "$long"
    create -subject C=DE -subject ST=Bayern -subject L=München -subject O=Bank -subject OU=a -subject OU=b -subject CN=orders -ip 10.1.2.3 -ip 2001:db8::1
    eventually prints 'Received 4 svids' chancery-agent api fetch x509 -socketPath h/public/api.sock -write h
    cat h/svid.?.pem | keep workload
    at 1 bundle show | keep root
    for type in ec-p384 rsa-2048; do keep_minted "$type" 1 -spiffeID "$S/minted" -keyType "$type"; done
    keep_minted long-id 1 -spiffeID "$S/$(printf %0300d 0)"
    at 1 swarm create bots -kind x509
    at 1 swarm mint bots -task one -write swarm
    find swarm -name svid.pem -exec cat {} + | keep swarm
    keep_served server $((PORT + 3))
    grep -oP '"chain":\s*\[\s*"\K[^"]+' -z h/chancery-agent.data/agent.json | tr -d '\0' | base64 --decode | openssl x509 -inform DER | keep agent
    pass 11
}

authorities() {
    printf '%s\n' '[issuance]' 'mode = "intermediate"' 'ca_key_type = "rsa-2048"' >>extra
    first
    at 1 bundle show | keep root
    keep_minted intermediate 1 -spiffeID "$S/web"
    at 1 invite department shop -sharedTrustDomain | set_up 2 join
    start 2
    keep_minted shared 2 -spiffeID "$S/shop/web"
    at 1 invite department bank -isolated | set_up 3 join
    start 3
    keep_minted isolated 3 -spiffeID spiffe://bank.example.org/web
    at 3 bundle show | keep isolated-root
    pass 9
}

"$1"

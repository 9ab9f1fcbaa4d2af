# shellcheck shell=bash
# The scenarios of metrics_tls.rs. Health checks share the port of metrics, as after `init`.
set -u
# shellcheck source=tests/tests/integration/scenario.sh
. "$(dirname "$0")/scenario.sh"

request() { printf 'GET %s HTTP/1.1\r\nHost: a\r\n\r\n' "$1"; }
plain() { { request "$1" >&3 && cat <&3; } 3<>"/dev/tcp/127.0.0.1/$port"; }
scrape() { request /metrics | openssl s_client -quiet -connect "127.0.0.1:$port" -verify_return_error -CAfile trusted "$@"; }
# The chain ends with the trusted root, as curl sends it.
scrape_as() {
    sed '1,/END/d' "$1/svid.pem" trusted >chain
    scrape -cert "$1/svid.pem" -cert_chain chain -key "$1/key.pem" "${@:2}"
}
on_both() { for port in $((PORT + 5)) "$PORT"; do "$@"; done; }
# Repeats, because a reset of the connection can hide the TLS alert.
both_refuse() { on_both eventually refuses "$@"; }
mint() { mkdir "$3" && eventually at "$1" x509 mint -spiffeID "$2" -write "$3"; } # the server, the ID, a folder
# Creates a CA and a certificate of it in a folder.
certificate() {
    local new=(openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes)
    mkdir "$1"
    "${new[@]}" -subj "/CN=CA $1" -keyout "$1/ca.key" -out "$1/ca.pem"
    "${new[@]}" -subj "/CN=$1" -CA "$1/ca.pem" -CAkey "$1/ca.key" -addext basicConstraints=CA:false -keyout "$1/key.pem" -out "$1/svid.pem"
}
# Saves the files of a folder as Windows does.
use_files() {
    for file in svid key ca; do sed '1s/^/\xef\xbb\xbf/; s/$/\r/' "$1/$file.pem" >"$file.pem"; done
    cp "$1/ca.pem" trusted
}
# Starts a server and an agent with these lines in [metrics.tls].
start_both() {
    set_up 1 init -trustDomain example.org
    printf '%s\n' '[metrics.tls]' "$@" | tee table >>1/chancery.toml
    start 1
    at 1 invite host web | chancery-agent join -dir web
    printf "[%s]\naddress = '127.0.0.1:$PORT'\n" metrics health | cat - table >>web/agent.toml
    run_agent web
    on_both eventually prints '200 OK' plain /ready
    on_both prints 'only over TLS' plain /metrics
}

files() {
    certificate old
    certificate new
    use_files old
    start_both "cert_file = '$PWD/svid.pem'" "key_file = '$PWD/key.pem'" "client_ca_file = '$PWD/ca.pem'" '[tls]' 'min_version = "1.3"'
    on_both prints build_info scrape_as old
    both_refuse alert scrape_as old -tls1_2
    both_refuse 'certificate required' scrape
    both_refuse 'unknown ca' scrape_as new

    : >ca.pem
    both_refuse . scrape_as old
    eventually prints web_certificate_failing at 1 cluster status -output json
    refuses 'metrics.tls: client_ca_file .*no certificates' chancery validate -config 1/chancery.toml
    refuses 'metrics.tls: client_ca_file .*no certificates' chancery-agent validate -config web/agent.toml

    use_files new
    on_both eventually prints build_info scrape_as new
    both_refuse 'unknown ca' scrape_as old
}

svids() {
    local id=$S/shop/prometheus
    start_both 'use_spire_svid = true' "authorized_spiffe_ids = ['$id']"
    at 1 bundle show >trusted
    at 1 invite department shop -sharedTrustDomain | set_up 2 join
    start 2
    mint 1 "$id" listed
    mint 1 "$S/other" unlisted
    mint 2 "$id" of-department
    certificate stranger
    on_both prints build_info scrape_as listed
    both_refuse 'certificate required' scrape
    for client in unlisted of-department stranger; do both_refuse 'access denied' scrape_as "$client"; done
    at 1 lock -spiffeID "$id" -reason stolen
    both_refuse 'access denied' scrape_as listed
}

mistakes() {
    local keys error
    while IFS='|' read -r keys error; do
        printf '%s\n' 'trust_domain = "example.org"' "data_dir = '$PWD/data'" "metrics.tls = { $keys }" >config.toml
        refuses "$error" chancery validate -config config.toml
        echo 'servers = "127.0.0.1:1"' >>config.toml
        refuses "$error" chancery-agent validate -config config.toml
    done <<'CASES'
|cert_file: is required
cert_file = "/a"|key_file: is required
use_spire_svid = true|metrics.address: is required
use_spire_svid = true, key_file = "/a"|key_file: cannot be combined
client_ca_file = "/a", authorized_spiffe_ids = ["spiffe://a/b"]|cannot be combined with client_ca_file
authorized_spiffe_ids = ["prometheus"]|authorized_spiffe_ids: "prometheus"
CASES
}

"$1"

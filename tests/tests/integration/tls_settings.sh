# shellcheck shell=bash
# The scenarios of tls_settings.rs.
# shellcheck disable=SC2119 # The flags of first are optional.
set -u
# shellcheck source=tests/tests/integration/scenario.sh
. "$(dirname "$0")/scenario.sh"

hello() { openssl s_client -brief -alpn h2 -connect "127.0.0.1:$1" "${@:2}" </dev/null; }

listeners() {
    local api=$((PORT + 3)) peer=$((PORT + 4)) metrics=$((PORT + 5)) web=$((PORT + 6))
    cat >>extra <<END
federation.bundle_endpoint.address = "127.0.0.1:$web"
[tls]
min_version = "1.3"
cipher_suites = ["TLS_AES_256_GCM_SHA384", "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384"]
key_exchange_groups = ["secp384r1", "secp521r1"]
web = { min_version = "1.2", key_exchange_groups = ["secp256r1"] }
END
    first
    prints 'secp521r1.* is skipped' cat 1.log
    prints TLS_AES_256_GCM_SHA384 hello $api
    prints ECDHE-ECDSA-AES256-GCM-SHA384 hello $web -tls1_2
    refuses 'alert protocol version' hello $api -tls1_2
    for port in $api $peer $web; do
        refuses 'alert handshake failure' hello "$port" -groups X25519
        refuses 'alert handshake failure' hello "$port" -tls1_3 -ciphersuites TLS_AES_128_GCM_SHA256
    done
    lacks tls_handshake_refused at 1 cluster status
    for series in '"agent",version="1.3",group="secp384r1"' '"bundle",version="1.2",group="secp256r1"' '"peer",version="none",group="none". 2'; do
        eventually prints "^chancery_tls_handshakes_total.port=$series" curl -s --noproxy '*' "http://127.0.0.1:$metrics/metrics"
    done
}

joining() {
    cp extra plain
    echo 'tls.key_exchange_groups = ["SecP256r1MLKEM768"]' >>extra
    first
    prints 'has no default group' cat 1.log
    mv plain extra
    at 1 invite admin rita | as rita login -invitation
    as rita entry count
    host 1 a ''
    at 1 invite server | set_up 2 join
    prints SecP256r1MLKEM768 cat 2/chancery.toml
    sed -i 's/"SecP256r1MLKEM768"/&, "X25519"/' 2/chancery.toml
    start 2
    eventually prints tls.key_exchange_groups at 1 cluster status

    stop 2
    sed -i 's/"SecP256r1MLKEM768", //' 2/chancery.toml
    launch 2
    stop a
    printf '[tls]\nkey_exchange_groups = ["secp384r1"]\n' >>a/agent.toml
    run_agent a
    eventually prints 'accepts none of the offered TLS' cat a.log
    eventually prints tls_handshake_refused at 1 cluster status
}

conversion() {
    local shared='trust_domain = "example.org" data_dir = "/d" tls_config { min_tls_version = "VersionTLS12"
        cipher_suites = ["TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384"] curve_preferences = ["CurveP384"] }'
    local metrics='telemetry { Prometheus { port = 9988 tls { use_spire_svid = true authorized_spiffe_ids = ["spiffe://example.org/p"] } } }'
    echo "server { $shared bind_address = \"127.0.0.1\" experimental { require_pq_kem = true } } $metrics
        plugins { KeyManager \"memory\" {} }" >server.conf
    echo "agent { $shared server_address = \"127.0.0.1\" server_port = 1 trust_bundle_path = \"/b\"
        workload_x509_svid_key_type = \"rsa-2048\" } $metrics
        plugins { KeyManager \"memory\" {} NodeAttestor \"join_token\" {} WorkloadAttestor \"unix\" {} }" >agent.conf
    chancery migrate config server.conf -out server.toml
    chancery-agent migrate config agent.conf -out agent.toml
    for file in server.toml agent.toml; do
        grep -q '^cipher_suites = ."TLS_ECDHE_ECDSA.*"TLS_AES_128_GCM_SHA256"' $file
        grep -q '^authorized_spiffe_ids = ."spiffe://example.org/p"' $file
    done
    grep -qFx 'min_version = "1.3"' server.toml
    grep -qFx 'key_exchange_groups = ["X25519MLKEM768", "SecP256r1MLKEM768"]' server.toml
    grep -qFx 'key_exchange_groups = ["CurveP384"]' agent.toml
    grep -qFx 'workload_x509_svid_key_type = "rsa-2048"' agent.toml
}

"$1"

//! The list of all keys. `read` declares them, except those of `[federation]` and `[oidc]`.

use std::sync::LazyLock;
use std::time::Duration;

use chancery_config::WhenAbsent::{Absent, Literal, Required};
use chancery_config::{ConfigFile, Key, Kind, key};
use toml::Table;

const fn seconds(s: u64) -> Duration {
    Duration::from_secs(s)
}
const DAY: u64 = 24 * 3_600;

const fn span(min: Duration, max: Duration) -> Kind {
    Kind::Duration { min, max }
}
const fn one_of(of: &'static [&'static str]) -> Kind {
    Kind::Choice { of }
}

/// All keys, in the order of the documentation.
pub static KEYS: LazyLock<Vec<Key>> = LazyLock::new(|| {
    let mut file = ConfigFile::new(Table::new());
    super::read::config(&mut file, &crate::Overrides::default());
    file.keys().to_vec()
});

#[rustfmt::skip]
const FEDERATES_WITH: &[Key] = &[
    key("trust_domain", Kind::Text { bytes_max: 264 }, Required,
        "Name of the other trust domain."),
    key("bundle_endpoint_url", Kind::Text { bytes_max: 2_048 }, Required,
        "URL of its bundle endpoint: `https`, without user information."),
    key("bundle_endpoint_profile", one_of(&["https_spiffe", "https_web"]), Required,
        "How the endpoint authenticates."),
    key("endpoint_spiffe_id", Kind::Text { bytes_max: 2_048 }, Absent("required with `https_spiffe`"),
        "SPIFFE ID of the endpoint."),
];

/// Keys of `[federation]` and `[oidc]`.
#[rustfmt::skip]
pub(super) const WEB: &[Key] = &[
    key("federation.federates_with", Kind::Tables { items_max: 1_000, of: FEDERATES_WITH }, Literal("[]"),
        "Other trust domains whose bundles the leader fetches, each in a table `[[federation.federates_with]]`. They override relationships made by `chancery federation create`. Must be the same on every server ([federation](guides/federation.md#relationships-in-the-configuration))."),
    key("federation.web_ca_file", Kind::Path, Absent("the machine's CA certificates"),
        "PEM file with the CA certificates that verify endpoints with the profile `https_web`. Read at each fetch."),
    key("federation.bundle_endpoint.address", Kind::Bind, Absent("no endpoint"),
        "Address that serves the trust bundle to other trust domains ([federation](guides/federation.md))."),
    key("federation.bundle_endpoint.refresh_hint", span(seconds(1), seconds(30 * DAY)), Literal("\"5m\""),
        "How long other trust domains may wait before they fetch the bundle again. A short time lets them learn new authorities early."),
    key("federation.bundle_endpoint.profile", one_of(&["https_spiffe", "https_web"]), Literal("\"https_spiffe\""),
        "How clients verify the endpoint. `https_spiffe`: by the server's own SVID, with the SPIFFE ID `spiffe://TRUST_DOMAIN/spire/server`. `https_web`: by a certificate for a domain name."),
    key("federation.bundle_endpoint.acme.directory_url", Kind::Text { bytes_max: 2_048 }, Absent("Let's Encrypt"),
        "Directory of the ACME server."),
    key("federation.bundle_endpoint.acme.domain_name", Kind::Text { bytes_max: 253 }, Absent("required with `acme`"),
        "Domain name of the certificate. It must lead to this endpoint on port 443, on any server."),
    key("federation.bundle_endpoint.acme.email", Kind::Text { bytes_max: 254 }, Absent("none"),
        "Contact address for the ACME server's operator."),
    key("federation.bundle_endpoint.acme.tos_accepted", Kind::Bool, Absent("`false`"),
        "Accepts the terms of service of the ACME server, which most require."),
    key("federation.bundle_endpoint.serving_cert_file.cert_file_path", Kind::Path, Absent("this or `acme` is required with `https_web`"),
        "PEM file with the certificate chain, the endpoint's own certificate first."),
    key("federation.bundle_endpoint.serving_cert_file.key_file_path", Kind::Path, Absent("required with `cert_file_path`"),
        "PEM file with its private key."),
    key("federation.bundle_endpoint.serving_cert_file.file_sync_interval", span(seconds(1), seconds(DAY)), Absent("`\"1m\"`"),
        "How often both files are read, for new certificates."),

    key("oidc.address", Kind::Bind, Absent("no listener"),
        "Address that serves OIDC discovery for `issuance.jwt_issuer` over HTTPS ([OIDC](guides/oidc.md))."),
    key("oidc.listen_socket_path", Kind::Path, Absent("no listener"),
        "Unix socket that serves OIDC discovery without TLS, for a proxy. Every local user may connect."),
    key("oidc.jwks_uri", Kind::Text { bytes_max: 2_048 }, Absent("`/keys` below the issuer"),
        "URL of the key set in the discovery document, if relying parties get it from elsewhere."),
    key("oidc.own_keys_only", Kind::Bool, Absent("`true` ([defaults](reference/configuration.md#defaults))"),
        "Limits the [key set](guides/oidc.md#size-of-the-key-set) to this cluster's own JWT keys, also for `oidc export`."),
    key("oidc.verifier_cache", span(seconds(1), seconds(7 * DAY)), Absent("`\"10m\"`"),
        "How long relying parties cache the key set. A [rotation](runbooks/rotate-an-authority.md#who-a-rotation-waits-for) waits this long before a new key signs."),
    key("oidc.introspection", Kind::Bool, Absent("`false`"),
        "Serves `POST /introspect` for the tokens of [swarms](guides/swarms.md#introspection)."),
    key("oidc.introspection_callers", Kind::Texts { items_max: 100 }, Absent("anybody"),
        "SPIFFE IDs that may call `/introspect`, with all IDs below them. A caller sends a JWT-SVID of this cluster."),
    key("oidc.token_endpoint", Kind::Bool, Absent("`false`"),
        "Serves a [token endpoint](guides/mcp-clients.md#the-token-endpoint) for each swarm, which exchanges WAGs for access tokens."),
    key("oidc.token_rate_per_source", Kind::Integer { min: 1, max: 1_000_000 }, Absent("`1000`"),
        "Most token requests a second from one IP address to this server, and as many for [platforms](guides/platforms.md). Does not apply to `oidc.listen_socket_path`."),
    key("oidc.token_rate_per_agent", Kind::Integer { min: 1, max: 1_000_000 }, Absent("`20`"),
        "Most token requests a second with the WAGs of one AI agent to this server."),
    key("oidc.acme.directory_url", Kind::Text { bytes_max: 2_048 }, Absent("Let's Encrypt"),
        "Directory of the ACME server."),
    key("oidc.acme.domain_name", Kind::Text { bytes_max: 253 }, Absent("the host of `issuance.jwt_issuer`"),
        "Domain name of the certificate. It must lead to this endpoint on port 443, on any server."),
    key("oidc.acme.email", Kind::Text { bytes_max: 254 }, Absent("none"),
        "Contact address for the ACME server's operator."),
    key("oidc.acme.tos_accepted", Kind::Bool, Absent("`false`"),
        "Accepts the terms of service of the ACME server, which most require."),
    key("oidc.serving_cert_file.cert_file_path", Kind::Path, Absent("this or `acme` is required with `oidc.address`"),
        "PEM file with the certificate chain, the endpoint's own certificate first."),
    key("oidc.serving_cert_file.key_file_path", Kind::Path, Absent("required with `cert_file_path`"),
        "PEM file with its private key."),
    key("oidc.serving_cert_file.file_sync_interval", span(seconds(1), seconds(DAY)), Absent("`\"1m\"`"),
        "How often both files are read, for new certificates."),
];

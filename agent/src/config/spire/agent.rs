//! The section `agent`.

use chancery_config::spire::Severity::{Error, Info, Warning};
use chancery_config::spire::{Found, Section, Severity, Work, tls};
use chancery_identity::id::TrustDomain;
use zeroize::Zeroizing;

use super::{broker, copy};

/// The agent's folder in SPIRE's `data_dir`, which a server may use too.
pub(super) const OWN_FOLDER: &str = "chancery-agent-data";
const SOCKET_DEFAULT: &str = "/tmp/spire-agent/public/api.sock";

#[rustfmt::skip]
const SAME_NAME: &[&str] = &[
    "admin_socket_path", "allow_open_socket_dir", "allow_unauthenticated_verifiers", "authorized_delegates", "disable_sds_api",
    "insecure_bootstrap", "join_token_file", "log_file", "socket_path", "trust_bundle_format", "trust_bundle_path", "trust_bundle_url",
];
#[rustfmt::skip]
const RATES: &[&str] = &["fetch_x509_svid", "fetch_x509_bundles", "fetch_jwt_svid", "fetch_jwt_bundles", "stream_secrets", "fetch_secrets"];

const NO_PROFILING: &str = "not carried over: there is no profiling listener";
#[rustfmt::skip]
const WITHOUT_COUNTERPART: &[(&str, Severity, &str)] = &[
    ("availability_target", Warning, "not carried over: the agent renews an SVID after 40 to 50 % of its lifetime; use lifetimes of twice this target"),
    ("disable_workload_api", Error, "not carried over: the agent always serves the Workload API"),
    ("log_selectors", Warning, "not carried over: the log has all selectors of a workload without an identity, except the values of docker:env"),
    ("log_source_location", Warning, "not carried over: the log names the module of each message, not its file and line"),
    ("profiling_enabled", Warning, NO_PROFILING),
    ("profiling_freq", Warning, NO_PROFILING),
    ("profiling_names", Warning, NO_PROFILING),
    ("profiling_port", Warning, NO_PROFILING),
    ("trust_bundle_spiffe_workload_api", Error, "not carried over: write the bundle to a file, for example by `chancery-agent exec`, and set trust_bundle_path"),
    ("trust_bundle_unix_socket", Error, "not carried over: use trust_bundle_path, or trust_bundle_url with https"),
];
#[rustfmt::skip]
const EXPERIMENTAL: &[(&str, Severity, &str)] = &[
    ("admin_named_pipe_name", Error, "not carried over: it is for Windows; use admin_socket_path"),
    ("jwt_svid_cache_hit_timeout", Info, "not needed: the agent returns a valid cached token within 0.2 s"),
    ("named_pipe_name", Error, "not carried over: it is for Windows; use socket_path"),
    ("use_sync_authorized_entries", Info, "not needed: the agent uses the best method that the server has"),
];

/// Returns the value of `join_token`.
pub(super) fn carry(work: &mut Work, mut section: Section<'_>) -> Option<Zeroizing<String>> {
    let section = &mut section;
    trust_domain(work, section);
    server(work, section);
    data_dir(work, section);
    work.set_at(
        (None, "agent.socket_path".into()),
        "socket_path",
        SOCKET_DEFAULT.into(),
    );
    copy(work, section, "", SAME_NAME);
    work.log_level_and_format(section);
    work.texts(
        section,
        "allowed_foreign_jwt_claims",
        "allowed_foreign_jwt_claims",
    );
    work.text(section, "rebootstrap_mode", "rebootstrap.mode");
    work.text(section, "rebootstrap_delay", "rebootstrap.delay");
    work.integer(section, "x509_svid_cache_max_size", "cache.x509_svids");
    work.integer(section, "jwt_svid_cache_max_size", "cache.jwt_svids");
    let key_type = "workload_x509_svid_key_type";
    work.text(section, key_type, key_type);
    tls::config(work, section);
    if let Some(names) = work.section(section, "sds") {
        sds(work, names);
    }
    if let Some(keys) = work.section(section, "experimental") {
        experimental(work, keys);
    }
    let token = join_token(work, section);
    work.without_counterpart(section, WITHOUT_COUNTERPART);
    work.refuse_unknown(section);
    token
}

fn required<'a>(
    work: &mut Work,
    section: &mut Section<'a>,
    key: &str,
) -> Option<(Found<'a>, String)> {
    let found = work.take_text(section, key);
    if found.is_none() {
        work.remark(None, &format!("agent.{key}"), "must be configured");
    }
    found
}

fn trust_domain(work: &mut Work, section: &mut Section<'_>) {
    work.draft
        .add_placeholder("trust_domain", &"example.org".into());
    let Some((found, text)) = required(work, section, "trust_domain") else {
        return;
    };
    // SPIRE also accepts an ID here.
    match TrustDomain::parse_name_or_id(&text) {
        Ok(name) => work.set(&found, "trust_domain", name.to_string().into()),
        Err(error) => work.remark_on(&found, format!("is wrong: {error}")),
    }
}

fn server(work: &mut Work, section: &mut Section<'_>) {
    work.draft
        .add_placeholder("servers", &vec!["node-1.example.org:8081"].into());
    let host = required(work, section, "server_address");
    let port = required(work, section, "server_port").map(|(found, _)| found);
    let port = work.read(port.as_ref(), Found::integer);
    if let (Some((found, host)), Some(port)) = (host, port) {
        let server = match host.contains(':') {
            true => format!("[{host}]:{port}"),
            false => format!("{host}:{port}"),
        };
        work.set(&found, "servers", vec![server].into());
    }
}

/// Neither agent changes the other's files, so the user can go back.
fn data_dir(work: &mut Work, section: &mut Section<'_>) {
    let found = work.take_text(section, "data_dir");
    let (line, dir) = found.map_or((None, ".".to_owned()), |(found, dir)| {
        (Some(found.line), dir)
    });
    let own = std::path::Path::new(&dir).join(OWN_FOLDER);
    let own = std::path::absolute(&own)
        .unwrap_or(own)
        .display()
        .to_string();
    let why = format!(
        "carried over as data_dir = \"{own}\", a folder of its own; SPIRE's files stay as they are, so the agent attests again"
    );
    work.add(Info, line, "agent.data_dir", why);
    work.set_at((line, "agent.data_dir".into()), "data_dir", own.into());
}

fn join_token(work: &mut Work, section: &mut Section<'_>) -> Option<Zeroizing<String>> {
    let (found, token) = work.take_text(section, "join_token")?;
    if work.draft.has("join_token_file") {
        work.remark_on(
            &found,
            "cannot be combined with join_token_file; remove one",
        );
    } else {
        work.draft
            .add_placeholder("join_token_file", &"/etc/chancery/join-token".into());
        let why = "to fill in: write this secret to a file with mode 0600, and set join_token_file";
        work.add_on(Info, &found, why);
    }
    Some(Zeroizing::new(token))
}

fn sds(work: &mut Work, mut section: Section<'_>) {
    let names = [
        "default_svid_name",
        "default_bundle_name",
        "disable_spiffe_cert_validation",
    ];
    copy(work, &mut section, "sds", &names);
    if let Some((found, name)) = work.take_text(&mut section, "default_all_bundles_name") {
        let own = work.draft.get("sds.default_bundle_name");
        if own.and_then(toml::Value::as_str).unwrap_or("ROOTCA") == name {
            let why =
                "not carried over: default_bundle_name has the same value, so SPIRE ignores it too";
            work.add_on(Warning, &found, why);
        } else {
            work.set(&found, "sds.default_all_bundles_name", name.into());
        }
    }
    work.unknown(&section);
}

fn experimental(work: &mut Work, mut section: Section<'_>) {
    // SPIRE ignores unknown keys in this section, so a file with ours still works for both.
    copy(
        work,
        &mut section,
        "",
        &["sync_interval", "allow_open_socket_dir"],
    );
    if let Some(mut rates) = work.section(&mut section, "ratelimit") {
        copy(work, &mut rates, "limits.calls_per_second", RATES);
        work.refuse_unknown(&rates);
    }
    if let Some(endpoint) = work.section(&mut section, "broker") {
        broker::endpoint(work, endpoint);
    }
    tls::require_pq_kem(work, &mut section);
    work.feature_flags(&mut section, "enable_wit_svids");
    work.without_counterpart(&mut section, EXPERIMENTAL);
    work.unknown(&section);
}

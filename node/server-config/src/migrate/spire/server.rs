//! The `server` section.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use chancery_config::spire::Severity::{Error, Info, Warning};
use chancery_config::spire::{Found, Section, Severity, Work, tls};
use chancery_identity::id::TrustDomain;
use toml::Value;

use super::federation;

/// The default of both servers.
pub(super) const ADDRESS_DEFAULT: SocketAddr =
    SocketAddr::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), 8081);

/// Keys without a counterpart, with their remarks.
#[rustfmt::skip]
const WITHOUT_COUNTERPART: &[(&str, Severity, &str)] = &[
    ("max_attested_node_info_staleness", Info, "not needed: an agent's standing is read from the node's own memory"),
    ("profiling_enabled", Warning, "not carried over: there is no profiling listener"),
    ("profiling_port", Warning, "not carried over: there is no profiling listener"),
    ("profiling_freq", Warning, "not carried over: there is no profiling listener"),
    ("profiling_names", Warning, "not carried over: there is no profiling listener"),
];

/// The same for `experimental`.
#[rustfmt::skip]
const EXPERIMENTAL: &[(&str, Severity, &str)] = &[
    ("agent_spiffe_id_as_selector", Error, "not carried over: there is no such setting; register with the parent's SPIFFE ID instead"),
    ("auth_opa_policy_engine", Error, "not carried over: authorization is SPIRE's default policy; a policy of your own cannot be loaded"),
    ("cache_reload_interval", Info, "not needed: every node receives each change at once"),
    ("full_cache_reload_interval", Info, "not needed: every node receives each change at once"),
    ("events_based_cache", Info, "not needed: every node receives each change at once"),
    ("prune_events_older_than", Info, "not needed: there is no table of events"),
    ("event_timeout", Info, "not needed: there is no table of events"),
    ("sql_transaction_timeout", Info, "not needed: there is no database"),
    ("named_pipe_name", Error, "not carried over: it is for Windows"),
];

pub(super) fn carry(work: &mut Work, mut section: Section<'_>) {
    let section = &mut section;
    trust_domain(work, section);
    data_dir(work, section);
    logging(work, section);
    address(work, section);
    lifetimes(work, section);
    key_type(work, section, "ca_key_type", "issuance.ca_key_type");
    key_type(work, section, "jwt_key_type", "issuance.jwt_key_type");
    subject(work, section);
    work.texts(section, "admin_ids", "admin_ids");
    work.path(section, "socket_path", "api.admin_socket");
    work.text(section, "jwt_issuer", "issuance.jwt_issuer");
    limits(work, section);
    pruning(work, section);
    work.boolean(section, "disable_jwt_svids", "issuance.disable_jwt_svids");
    federation::carry(work, section);
    tls::config(work, section);
    experimental(work, section);
    work.without_counterpart(section, WITHOUT_COUNTERPART);
    work.refuse_unknown(section);
}

fn trust_domain(work: &mut Work, section: &mut Section<'_>) {
    let found = section.take("trust_domain");
    let (Some(text), Some(found)) = (work.read(found.as_ref(), Found::text), found) else {
        let example = Value::String("example.org".to_owned());
        work.draft.add_placeholder("trust_domain", &example);
        return;
    };
    // SPIRE also accepts an ID here.
    let name = match TrustDomain::parse_name_or_id(&text) {
        Ok(trust_domain) => trust_domain.to_string(),
        Err(error) => {
            work.remark_on(&found, format!("is wrong: {error}"));
            let example = Value::String("example.org".to_owned());
            work.draft.add_placeholder("trust_domain", &example);
            return;
        }
    };
    work.set(&found, "trust_domain", Value::String(name));
}

/// Writes a new directory inside SPIRE's. Neither server changes the other's files, so the user can
/// go back.
fn data_dir(work: &mut Work, section: &mut Section<'_>) {
    let found = section.take("data_dir");
    let Some(text) = work.read(found.as_ref(), Found::text) else {
        let example = Value::String("/var/lib/chancery".to_owned());
        work.draft.add_placeholder("data_dir", &example);
        return;
    };
    let Some(found) = found else { return };
    let own = format!("{}/chancery", text.trim_end_matches('/'));
    work.set(&found, "data_dir", Value::String(own.clone()));
    if work.draft.has("data_dir") {
        let mut remark = format!(
            "carried over as data_dir = \"{own}\", a folder of its own; SPIRE's files stay as they are"
        );
        if !text.starts_with('/') {
            remark.push_str("; it is relative to where the server is started");
        }
        work.add_on(Info, &found, remark);
    }
}

fn logging(work: &mut Work, section: &mut Section<'_>) {
    work.log_level_and_format(section);
    work.text(section, "log_file", "log_file");
    work.boolean(section, "log_source_location", "log_source_location");
    let found = section.take("audit_log_enabled");
    if let (Some(is_enabled), Some(found)) = (work.read(found.as_ref(), Found::boolean), found) {
        let how = if is_enabled {
            work.set(&found, "audit.to_log", Value::Boolean(true));
            "carried over as audit.to_log; the events differ from SPIRE's lines with type=audit, so update your searches"
        } else {
            "not carried over: the audit log is always on; audit.to_log = false keeps it out of the ordinary log"
        };
        let severity = if is_enabled { Warning } else { Info };
        work.add_on(severity, &found, format!("{how} (docs/guides/audit.md)"));
    }
}

fn address(work: &mut Work, section: &mut Section<'_>) {
    let host = work.take_text(section, "bind_address");
    let port = section.take("bind_port");
    let number = work.read(port.as_ref(), Found::integer);
    let number = number.filter(|number| *number != 0);
    let number = number.unwrap_or(ADDRESS_DEFAULT.port().into());
    let (found, ip) = match (host, port) {
        (Some((found, host)), _) => (found, work.ip(&host)),
        (None, Some(found)) => (found, Some(ADDRESS_DEFAULT.ip())),
        (None, None) => return,
    };
    match ip {
        Some(IpAddr::V4(ip)) => work.set(&found, "api.address", format!("{ip}:{number}").into()),
        Some(IpAddr::V6(ip)) => work.set(&found, "api.address", format!("[{ip}]:{number}").into()),
        None => {
            let why = "not carried over: api.address is an IP address and a port; name the address to \
                       listen on";
            work.remark_on(&found, why);
            let example = Value::String(format!("{}:{number}", ADDRESS_DEFAULT.ip()));
            work.draft.add_placeholder("api.address", &example);
        }
    }
}

fn lifetimes(work: &mut Work, section: &mut Section<'_>) {
    let x509 = section.take("default_x509_svid_ttl");
    let ttl = work
        .read(x509.as_ref(), Found::text)
        .filter(|t| !t.is_empty());
    if let (Some(ttl), Some(found)) = (&ttl, &x509) {
        work.set(
            found,
            "issuance.default_x509_svid_ttl",
            Value::String(ttl.clone()),
        );
    }
    work.text(section, "agent_ttl", "issuance.agent_ttl");
    // In SPIRE, default_x509_svid_ttl also applies to agents if agent_ttl is missing.
    if let (Some(ttl), Some(found)) = (ttl, x509)
        && !work.draft.has("issuance.agent_ttl")
    {
        work.set(&found, "issuance.agent_ttl", Value::String(ttl));
    }
    work.text(
        section,
        "default_jwt_svid_ttl",
        "issuance.default_jwt_svid_ttl",
    );
    work.text(section, "ca_ttl", "issuance.ca_ttl");
}

fn key_type(work: &mut Work, section: &mut Section<'_>, key: &str, path: &'static str) {
    let found = section.take(key);
    let name = work.read(found.as_ref(), Found::text);
    if let (Some(name), Some(found)) = (name.filter(|name| !name.is_empty()), found) {
        work.set(&found, path, Value::String(name.to_lowercase()));
    }
}

fn subject(work: &mut Work, section: &mut Section<'_>) {
    let Some(mut subject) = work.section(section, "ca_subject") else {
        return;
    };
    work.texts(&mut subject, "country", "issuance.ca_subject.country");
    work.texts(
        &mut subject,
        "organization",
        "issuance.ca_subject.organization",
    );
    work.text(
        &mut subject,
        "common_name",
        "issuance.ca_subject.common_name",
    );
    work.unknown(&subject);
}

fn limits(work: &mut Work, section: &mut Section<'_>) {
    work.texts(
        section,
        "proxy_protocol_trusted_cidrs",
        "api.proxy_protocol_trusted_cidrs",
    );
    let Some(mut ratelimit) = work.section(section, "ratelimit") else {
        return;
    };
    for (key, path) in [
        ("attestation", "ratelimit.attestation"),
        ("signing", "ratelimit.signing"),
    ] {
        work.boolean(&mut ratelimit, key, path);
    }
    work.unknown(&ratelimit);
}

fn pruning(work: &mut Work, section: &mut Section<'_>) {
    work.text(
        section,
        "prune_attested_nodes_expired_for",
        "agents.prune_expired_for",
    );
    work.integer(
        section,
        "prune_attested_nodes_batch_size",
        "agents.prune_batch_size",
    );
    work.boolean(section, "prune_tofu_nodes", "agents.prune_tofu");
}

fn experimental(work: &mut Work, section: &mut Section<'_>) {
    let Some(mut experimental) = work.section(section, "experimental") else {
        return;
    };
    work.boolean(
        &mut experimental,
        "enable_wit_svids",
        "issuance.enable_wit_svids",
    );
    work.text(
        &mut experimental,
        "default_wit_svid_ttl",
        "issuance.default_wit_svid_ttl",
    );
    work.text(&mut experimental, "wit_issuer", "issuance.wit_issuer");
    key_type(
        work,
        &mut experimental,
        "wit_key_type",
        "issuance.wit_key_type",
    );
    tls::require_pq_kem(work, &mut experimental);
    work.feature_flags(&mut experimental, "issuance.enable_wit_svids");
    work.without_counterpart(&mut experimental, EXPERIMENTAL);
    work.unknown(&experimental);
}

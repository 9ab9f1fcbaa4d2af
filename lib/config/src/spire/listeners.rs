//! `telemetry` and `health_checks`: listeners for monitoring.

use std::net::SocketAddr;

use super::Severity::{Info, Warning};
use super::{Found, Section, Severity, Work};

/// Other keys of `telemetry`.
#[rustfmt::skip]
const NOT_PROMETHEUS: &[(&str, Severity, &str)] = &[
    ("DogStatsd", Warning, "not carried over: metrics are served for Prometheus only"),
    ("Statsd", Warning, "not carried over: metrics are served for Prometheus only"),
    ("M3", Warning, "not carried over: metrics are served for Prometheus only"),
    ("InMem", Info, "not needed: metrics are served for Prometheus, see metrics.address"),
    ("MetricPrefix", Warning, "not carried over: names of metrics are fixed, see docs/reference/telemetry.md"),
    ("EnableTrustDomainLabel", Warning, "not carried over: labels are fixed, see docs/reference/telemetry.md"),
    ("EnableHostnameLabel", Warning, "not carried over: labels are fixed, see docs/reference/telemetry.md"),
    ("AllowedPrefixes", Warning, "not carried over: let the scraper drop what it does not want"),
    ("BlockedPrefixes", Warning, "not carried over: let the scraper drop what it does not want"),
    ("AllowedLabels", Warning, "not carried over: let the scraper drop what it does not want"),
    ("BlockedLabels", Warning, "not carried over: let the scraper drop what it does not want"),
];

/// Converts the section `telemetry`.
pub fn telemetry(work: &mut Work, mut section: Section<'_>) {
    if let Some(mut prometheus) = work.section(&mut section, "Prometheus") {
        let host = work.take_text(&mut prometheus, "host");
        let port = prometheus.take("port");
        if let (Some(number), Some(port)) = (work.read(port.as_ref(), Found::integer), port) {
            let (at, host) = host.unwrap_or((port, "localhost".to_owned()));
            listener(work, &at, "metrics.address", &host, number);
        }
        if let Some(mut tls) = work.section(&mut prometheus, "tls") {
            // An empty block must be refused, and not mean plain HTTP.
            work.draft.add_section("metrics.tls");
            work.path(&mut tls, "cert_file", "metrics.tls.cert_file");
            work.path(&mut tls, "key_file", "metrics.tls.key_file");
            work.path(&mut tls, "client_ca_file", "metrics.tls.client_ca_file");
            work.boolean(&mut tls, "use_spire_svid", "metrics.tls.use_spire_svid");
            let ids = "metrics.tls.authorized_spiffe_ids";
            work.texts(&mut tls, "authorized_spiffe_ids", ids);
            work.refuse_unknown(&tls);
        }
        work.refuse_unknown(&prometheus);
    }
    work.without_counterpart(&mut section, NOT_PROMETHEUS);
    work.unknown(&section);
}

/// Converts the section `health_checks`.
pub fn health_checks(work: &mut Work, mut section: Section<'_>) {
    let enabled = section.take("listener_enabled");
    let host = work.take_text(&mut section, "bind_address");
    let port = work.take_text(&mut section, "bind_port");
    let port = port.map(|(found, _)| found);
    if work.read(enabled.as_ref(), Found::boolean) == Some(true)
        && let Some(enabled) = enabled
    {
        let number = work.read(port.as_ref(), Found::integer).unwrap_or(80);
        let (at, host) = host.unwrap_or((port.unwrap_or(enabled), "localhost".to_owned()));
        listener(work, &at, "health.address", &host, number);
    }
    work.text(&mut section, "ready_path", "health.ready_path");
    work.text(&mut section, "live_path", "health.live_path");
    work.refuse_unknown(&section);
}

/// Writes `host:port` to the key `path`, if the host is an IP address.
fn listener(work: &mut Work, at: &Found<'_>, path: &'static str, host: &str, port: i64) {
    match work.ip(host).zip(u16::try_from(port).ok()) {
        Some((ip, port)) => work.set(at, path, SocketAddr::new(ip, port).to_string().into()),
        None => {
            let why = format!(
                "not carried over: {path} is an IP address and a port; name the address to listen on"
            );
            work.remark_on(at, why);
        }
    }
}

//! Metrics under the names of SPIRE's agent, for existing dashboards and alerts. Only those with
//! the same meaning are here.

use std::sync::OnceLock;
use std::time::Duration;

use metrics::{Label, counter, gauge, histogram};
use tonic::Code;

use super::code_name;

/// Value of the label `host`, which all of SPIRE's metrics have. Unset while they are disabled.
static HOST: OnceLock<String> = OnceLock::new();

pub(super) fn enable() {
    HOST.get_or_init(|| {
        rustix::system::uname()
            .nodename()
            .to_string_lossy()
            .into_owned()
    });
}

fn metric(key: &str, labels: &[(&'static str, &str)]) -> Option<(String, Vec<Label>)> {
    let host = Label::new("host", HOST.get()?.as_str());
    // SPIRE replaces all other characters in values.
    let is_other = |c: char| !c.is_ascii_alphanumeric();
    let labels = labels.iter();
    let labels = labels.map(|(name, value)| Label::new(*name, value.replace(is_other, "_")));
    let labels = labels.chain([host]);
    Some((format!("spire_agent_{key}"), labels.collect()))
}

pub(super) fn count(key: &str, labels: &[(&'static str, &str)]) {
    if let Some((name, labels)) = metric(key, labels) {
        counter!(name, labels).increment(1);
    }
}

pub(super) fn set(key: &str, labels: &[(&'static str, &str)], value: f64) {
    if let Some((name, labels)) = metric(key, labels) {
        gauge!(name, labels).set(value);
    }
}

pub(super) fn sample(key: &str, labels: &[(&'static str, &str)], value: f64) {
    if let Some((name, labels)) = metric(key, labels) {
        histogram!(name, labels).record(value);
    }
}

/// SPIRE's "call counter": a counter, and a summary of milliseconds.
pub(super) fn timed(key: &str, label: Option<(&'static str, &str)>, code: Code, elapsed: Duration) {
    let status = code_name(code);
    let labels = Vec::from_iter(label.into_iter().chain([("status", status.as_str())]));
    count(key, &labels);
    let milliseconds = elapsed.as_secs_f64() * 1e3;
    sample(&format!("{key}_elapsed_time"), &labels, milliseconds);
}

/// SPIRE counts each call as a connection.
pub(super) fn call_opened(api: &str) {
    if has_connections(api) {
        count(&format!("{api}_connection"), &[]);
    }
    add_connections(api, 1.0);
}

pub(super) fn call_closed(api: &str) {
    add_connections(api, -1.0);
}

fn has_connections(api: &str) -> bool {
    !matches!(api, "health_api" | "broker_api")
}

fn add_connections(api: &str, change: f64) {
    let metric = metric(&format!("{api}_connections"), &[]);
    if let Some((name, labels)) = metric.filter(|_| has_connections(api)) {
        gauge!(name, labels).increment(change);
    }
}

/// A method's part of the name of its metrics.
pub(super) fn method_key(method: &str) -> String {
    match method {
        "SubscribeToX509SVIDs" => "subscribe_to_x509_svids".into(),
        method => chancery_base::spire_snake_case(method),
    }
}

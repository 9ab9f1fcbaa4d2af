//! The Broker API: `agent.experimental.broker`, and `experimental.broker` of the `k8s` attestor.

use chancery_config::spire::{Found, Section, Severity, Work};
use toml::{Table, Value};

use super::copy;

const BROKERS: &str = "broker.brokers";

/// Converts the listeners, and what each broker may refer to.
pub(super) fn endpoint(work: &mut Work, mut section: Section<'_>) {
    work.draft.add_section("broker");
    copy(work, &mut section, "broker", &["socket_path"]);
    if let Some((found, address)) = work.take_text(&mut section, "bind_address") {
        let address = match address.rsplit_once(':') {
            Some(("", port)) => format!("0.0.0.0:{port}"),
            Some(("localhost", port)) => format!("127.0.0.1:{port}"),
            _ => address.clone(),
        };
        work.set(&found, "broker.bind_address", address.into());
    }
    let mut brokers = Vec::new();
    for mut broker in blocks(work, &mut section, "brokers") {
        let mut table = Table::new();
        copy_text(work, &mut broker, "id", &mut table);
        let mut types = Vec::new();
        for mut allowed in blocks(work, &mut broker, "allowed_reference_types") {
            let mut table = Table::new();
            copy_text(work, &mut allowed, "type_url", &mut table);
            let over_tcp = work.read(allowed.take("allow_over_tcp").as_ref(), Found::boolean);
            table.extend(over_tcp.map(|value| ("allow_over_tcp".to_owned(), Value::from(value))));
            work.refuse_unknown(&allowed);
            types.push(Value::Table(table));
        }
        table.insert("allowed_reference_types".to_owned(), Value::Array(types));
        work.refuse_unknown(&broker);
        brokers.push(Value::Table(table));
    }
    work.set_at(
        (section.line, section.path.clone()),
        BROKERS,
        Value::Array(brokers),
    );
    work.refuse_unknown(&section);
}

/// Adds what the `k8s` attestor allows each broker of [`endpoint`].
pub(super) fn kubernetes(work: &mut Work, mut section: Section<'_>) {
    let at = (section.line, section.path.clone());
    let Some(Value::Array(mut brokers)) = work.draft.get(BROKERS).cloned() else {
        let why = "not needed: the agent has no Broker API";
        return work.add(Severity::Info, at.0, &at.1, why);
    };
    copy(work, &mut section, "broker", &["access_policy"]);
    let mut listed = Vec::new();
    for mut broker in blocks(work, &mut section, "brokers") {
        let mut table = Table::new();
        copy_text(work, &mut broker, "id", &mut table);
        copy_text(work, &mut broker, "pod_reference_scope", &mut table);
        work.refuse_unknown(&broker);
        listed.push(table);
    }
    work.refuse_unknown(&section);
    for broker in brokers.iter_mut().filter_map(Value::as_table_mut) {
        let id = broker.get("id").cloned();
        match listed.iter().find(|listed| listed.get("id") == id.as_ref()) {
            Some(listed) => broker.extend(listed.clone()),
            // SPIRE's attestor refuses such a broker.
            None => {
                let id = id.as_ref().and_then(Value::as_str).unwrap_or_default();
                let why = format!(
                    "does not list the broker {id:?}, but here every broker may refer to pods; add it here, or remove it"
                );
                work.remark(at.0, &at.1, why);
            }
        }
    }
    work.set_at(at, BROKERS, Value::Array(brokers));
}

/// Takes a list of blocks, which may also be written as a repeated block.
fn blocks<'a>(work: &mut Work, section: &mut Section<'a>, key: &str) -> Vec<Section<'a>> {
    let all = section.take_all(key);
    let lists = all
        .iter()
        .filter_map(|found| work.read(Some(found), Found::blocks));
    lists.flatten().collect()
}

fn copy_text(work: &mut Work, from: &mut Section<'_>, key: &str, to: &mut Table) {
    if let Some((_, text)) = work.take_text(from, key) {
        to.insert(key.to_owned(), text.into());
    }
}

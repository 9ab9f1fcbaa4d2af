//! Groups the members by their value of each key.

use std::collections::BTreeMap;

use chancery_api::chancery::settings::v1::{OwnSettings, OwnValue, Setting};
use chancery_server_config::values::{LISTENERS, METRICS_TLS_KEYS, is_on_network, listener_key};

/// One item for each value of each key. A member that lacks a key, such as an older one, has no opinion on
/// it. Defaults never differ: they can follow from a node's own keys or from its version.
pub(crate) fn merge(nodes: &BTreeMap<u64, OwnSettings>, only_changed: bool) -> Vec<Setting> {
    let mut by_key: BTreeMap<&String, Vec<(u64, &OwnValue)>> = BTreeMap::new();
    for (node, own) in nodes {
        for (key, value) in &own.values {
            by_key.entry(key).or_default().push((*node, value));
        }
    }
    let mut settings = Vec::new();
    for (key, values) in by_key {
        let is_changed = values.iter().any(|(_, value)| !value.is_default);
        if only_changed && !is_changed {
            continue;
        }
        let differs = is_changed
            && values
                .windows(2)
                .any(|pair| pair[0].1.digest != pair[1].1.digest);
        let mut groups: BTreeMap<_, Vec<String>> = BTreeMap::new();
        for (node, value) in values {
            groups
                .entry((&value.shown, &value.digest))
                .or_default()
                .push(node.to_string());
        }
        settings.extend(groups.into_iter().map(|((shown, digest), nodes)| Setting {
            key: key.clone(),
            scope: if digest.is_empty() { "node" } else { "cluster" }.to_owned(),
            value: shown.clone(),
            nodes,
            differs,
        }));
    }
    settings
}

/// Subjects and causes of `settings_differ`. They have no values, because more roles may read them.
pub(crate) fn differences(settings: &[Setting]) -> Vec<(String, String)> {
    let nodes = |setting: &Setting| match &setting.nodes[..] {
        [one] => format!("node {one}"),
        several => format!("nodes {}", several.join(", ")),
    };
    settings
        .chunk_by(|one, other| one.key == other.key)
        .filter(|values| values[0].differs)
        .map(|values| {
            let (key, groups) = (&values[0].key, Vec::from_iter(values.iter().map(nodes)));
            (
                key.clone(),
                format!(
                    "{key} has one value on {}",
                    groups.join(", and another on ")
                ),
            )
        })
        .collect()
}

/// Subjects and causes of `listener_missing`.
pub(crate) fn missing_listeners(nodes: &BTreeMap<u64, OwnSettings>) -> Vec<(String, String)> {
    let mut missing = plain_metrics(nodes);
    missing.extend(unreachable_metrics(nodes));
    for section in LISTENERS {
        let key = listener_key(section);
        let (with, without): (Vec<_>, Vec<_>) = nodes
            .iter()
            .partition(|(_, own)| own.values.contains_key(&key));
        for (node, own) in without {
            let has_platforms = own
                .values
                .get("platforms")
                .is_some_and(|value| !value.is_default && value.shown != "[]");
            let reason = match with.first() {
                Some((other, _)) => format!("node {other} has one"),
                None if section == "oidc" && has_platforms => "its platforms need one".to_owned(),
                None => continue,
            };
            missing.push((
                format!("{section} of node {node}"),
                format!("node {node} has no listener in [{section}], but {reason}"),
            ));
        }
    }
    missing
}

/// The members whose metrics no other machine can read, if that is possible for another member.
fn unreachable_metrics(nodes: &BTreeMap<u64, OwnSettings>) -> Vec<(String, String)> {
    let (with, without): (Vec<_>, Vec<_>) = nodes.iter().partition(|(_, own)| {
        let address = own.values.get("metrics.address");
        address.is_some_and(|address| is_on_network(&address.shown))
    });
    let problem = |(node, _): (&u64, _)| {
        let (other, _) = with.first()?;
        let cause = format!(
            "node {node} has no [metrics] address that another machine can reach, but node {other} has one"
        );
        Some((format!("metrics of node {node}"), cause))
    };
    without.into_iter().filter_map(problem).collect()
}

/// The members that serve metrics in clear text, if another one uses TLS.
fn plain_metrics(nodes: &BTreeMap<u64, OwnSettings>) -> Vec<(String, String)> {
    let sets =
        |own: &OwnSettings, key: &str| own.values.get(key).is_some_and(|value| !value.is_default);
    let (with, without): (Vec<_>, Vec<_>) = nodes
        .iter()
        .filter(|(_, own)| sets(own, "metrics.address"))
        .partition(|(_, own)| METRICS_TLS_KEYS.iter().any(|key| sets(own, key)));
    let problem = |(node, _): (&u64, _)| {
        let (other, _) = with.first()?;
        let cause =
            format!("node {node} serves metrics in clear text, but node {other} has [metrics.tls]");
        Some((format!("metrics.tls of node {node}"), cause))
    };
    without.into_iter().filter_map(problem).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn causes(values: &[Option<(&str, bool)>]) -> Vec<String> {
        let value = |(text, is_default): (&str, bool)| {
            (
                "key".to_owned(),
                OwnValue {
                    shown: text.into(),
                    is_default,
                    digest: text.into(),
                },
            )
        };
        let nodes = (1..).zip(values.iter().map(|found| OwnSettings {
            values: found.map(value).into_iter().collect(),
        }));
        differences(&merge(&nodes.collect(), false))
            .into_iter()
            .map(|(_, cause)| cause)
            .collect()
    }

    #[test]
    fn missing_listeners_plain_metrics_beside_tls_names_that_node() {
        let node = |keys: &[&str]| OwnSettings {
            values: keys
                .iter()
                .map(|key| ((*key).to_owned(), OwnValue::default()))
                .collect(),
        };
        let mut nodes = BTreeMap::from([(1, node(&["metrics.address"])), (2, node(&[]))]);
        assert!(missing_listeners(&nodes).is_empty());
        for key in METRICS_TLS_KEYS {
            nodes.insert(3, node(&["metrics.address", key]));
            assert!(
                matches!(&missing_listeners(&nodes)[..], [(subject, _)] if subject == "metrics.tls of node 1")
            );
        }
    }

    #[test]
    fn differences_one_node_missed_a_change_names_key_and_nodes() {
        assert_eq!(
            causes(&[Some(("a", false)), Some(("b", true)), Some(("a", false))]),
            ["key has one value on nodes 1, 3, and another on node 2"]
        );
    }

    #[test]
    fn differences_unknown_key_or_other_default_is_none() {
        assert!(causes(&[Some(("a", false)), None]).is_empty());
        assert!(causes(&[Some(("a", true)), Some(("b", true))]).is_empty());
    }
}

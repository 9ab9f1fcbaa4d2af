//! The paths by which the ledger and locks name the proxies of Istio meshes.
//!
//! They are below `/spire/`, so no entry can have them. CLUSTER is the name of a registrar.

use super::Directory;
use crate::model::AuthorityKind;

/// What all these paths begin with.
pub const PATH: &str = "/spire/istio/";

/// The holder of all certificates in a Kubernetes cluster's mesh. It names their longest lifetime, which a rotation
/// needs even after the configuration has changed.
pub fn holder_path(cluster: &str, seconds: u32) -> String {
    format!("{PATH}{cluster}/ttl/{seconds}")
}

/// The cluster and the lifetime in a [`holder_path`].
pub fn parse_holder(path: &str) -> Option<(&str, u32)> {
    let (cluster, seconds) = parse(path, "ttl/")?;
    Some((cluster, seconds.parse().ok()?))
}

/// A lock of this path stops the proxies on a Kubernetes node, which may have no agent.
pub fn node_path(cluster: &str, node: &str) -> String {
    format!("{PATH}{cluster}/node/{node}")
}

/// The cluster and the node in a [`node_path`].
pub fn parse_node(path: &str) -> Option<(&str, &str)> {
    parse(path, "node/").filter(|(_, node)| !node.contains('/'))
}

/// The caller in audit events.
pub fn pod_path(cluster: &str, namespace: &str, name: &str) -> String {
    format!("{PATH}{cluster}/pod/{namespace}/{name}")
}

fn parse<'a>(path: &'a str, kind: &str) -> Option<(&'a str, &'a str)> {
    let (cluster, rest) = path.strip_prefix(PATH)?.split_once('/')?;
    Some((cluster, rest.strip_prefix(kind)?))
}

impl Directory {
    /// The meshes that may hold certificates at this Unix second, as in [`parse_holder`]. One can appear several times.
    pub fn meshes(&self, now: i64) -> impl Iterator<Item = (&str, u32)> {
        self.authorities_of(AuthorityKind::X509)
            .flat_map(move |authority| {
                self.ledger
                    .named_after(AuthorityKind::X509, &authority.id, PATH, now)
                    .take_while(|(path, _)| path.starts_with(PATH))
            })
            .filter_map(|(path, _)| parse_holder(path))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parse_accepts_only_its_own_kind_of_path() {
        let paths = [
            holder_path("ttl", 60),
            node_path("ttl", "60"),
            pod_path("ttl", "node", "60"),
        ];
        assert_eq!(
            paths.each_ref().map(|path| parse_holder(path)),
            [Some(("ttl", 60)), None, None]
        );
        assert_eq!(
            paths.each_ref().map(|path| parse_node(path)),
            [None, Some(("ttl", "60")), None]
        );
    }
}

//! Resolves the names of nodes.
//!
//! Each address of a name is a node, so one name can stand for the whole cluster. Lookups are
//! repeated regularly, and soon after a failure. If a lookup fails, the last addresses stay. Names
//! behind a proxy are not resolved here.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use chancery_conditions::catalogue::process::SERVER_NAME_UNRESOLVED;
use futures::future::join_all;

use super::Address;
use super::cluster::KnownCluster;
use crate::proxy::Proxy;

/// Time limit for a lookup.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);
/// Largest number of members, and of configured nodes.
pub(super) const NODES_MAX: usize = 64;

/// Names of nodes as `host:port`, and their addresses.
#[derive(Debug, Clone, Default)]
pub(super) struct Names {
    /// From the configuration.
    pub(super) configured: Vec<String>,
    /// Members of the cluster, as reported by a node.
    pub(super) members: Vec<String>,
    /// The cluster of `members`; `None` if they were stored without it.
    pub(super) cluster: Option<KnownCluster>,
    /// ID of the client's own cluster, if the client is a downstream server.
    pub(super) excluded_id: String,
    resolved: BTreeMap<String, Vec<SocketAddr>>,
    proxy: Arc<Proxy>,
}

impl Names {
    pub(super) fn new(configured: Vec<String>, proxy: Arc<Proxy>) -> Self {
        let mut names = Self {
            configured,
            proxy,
            cluster: Some(KnownCluster::default()),
            ..Self::default()
        };
        names.prune();
        names
    }

    /// Sets the members; returns whether they changed.
    pub(super) fn set_members(&mut self, mut members: Vec<String>) -> bool {
        members.truncate(NODES_MAX);
        let is_new = members != self.members;
        if is_new {
            self.members = members;
            self.prune();
        }
        is_new
    }

    /// Drops names that are no longer used. IP addresses need no lookup.
    fn prune(&mut self) {
        let names: BTreeSet<&String> = self.configured.iter().chain(&self.members).collect();
        self.resolved.retain(|name, _| names.contains(name));
        for name in names {
            if let Ok(address) = name.parse() {
                self.resolved.insert(name.clone(), vec![address]);
            }
        }
    }

    /// Names that need a lookup.
    pub(super) fn to_look_up(&self) -> BTreeSet<String> {
        let all = self.configured.iter().chain(&self.members);
        all.filter(|name| name.parse::<SocketAddr>().is_err() && self.proxied(name).is_none())
            .cloned()
            .collect()
    }

    /// Names that need a lookup, and have no address yet.
    pub(super) fn unresolved(&self) -> BTreeSet<String> {
        let mut names = self.to_look_up();
        names.retain(|name| !self.resolved.contains_key(name));
        names
    }

    /// The known sockets of these names, except those that another member has too, as behind a TLS router.
    pub(super) fn sockets_only_of(&self, names: &[String]) -> BTreeSet<SocketAddr> {
        let sockets = |name: &String| {
            let resolved = self.resolved.get(name).cloned();
            resolved.unwrap_or_else(|| Vec::from_iter(name.parse().ok()))
        };
        let others = self.members.iter().filter(|name| !names.contains(name));
        let shared: BTreeSet<SocketAddr> = others.flat_map(sockets).collect();
        let all = names.iter().flat_map(sockets);
        all.filter(|socket| !shared.contains(socket)).collect()
    }

    /// The address of a name that a proxy resolves.
    fn proxied(&self, name: &str) -> Option<Address> {
        let (host, port) = name.rsplit_once(':')?;
        let port = port.parse().ok()?;
        self.proxy.is_for(host, port).then(|| Address {
            host: host.into(),
            port,
            socket: None,
        })
    }

    /// Stores the results of lookups.
    pub(super) fn set_resolved(&mut self, resolved: Vec<(String, Vec<SocketAddr>)>) {
        self.resolved.extend(resolved);
        self.prune();
    }

    /// Reports failed lookups. The configuration names the servers of the day when it was written,
    /// and those are replaced in time. So a name that no member has matters only if no member works.
    pub(super) fn report(&self, failed: &[(String, String)], has_working_member: bool) {
        for (name, error) in failed {
            let is_inner = self.is_outside() && !self.configured.contains(name);
            if is_inner || has_working_member && !self.members.contains(name) {
                tracing::debug!(name, %error, "cannot resolve a name that is not needed");
                SERVER_NAME_UNRESOLVED.clear(name);
            } else {
                tracing::warn!(name, %error, "cannot resolve the name of a server");
                SERVER_NAME_UNRESOLVED.note(name, format!("cannot resolve {name}: {error}"));
            }
        }
    }

    /// Whether the client is configured with the cluster's external address.
    pub(super) fn is_outside(&self) -> bool {
        let external = self
            .cluster
            .as_ref()
            .and_then(|c| c.external_address.as_ref());
        external.is_some_and(|external| self.configured.contains(external))
    }

    pub(super) fn is_configured(&self, address: &Address) -> bool {
        self.find(&self.configured).contains(address)
    }

    /// The addresses to call, and those to call if they fail.
    pub(super) fn by_preference(&self) -> (BTreeSet<Address>, BTreeSet<Address>) {
        let (members, configured) = self.addresses();
        match self.cluster.is_none() || self.is_outside() {
            true => (configured, members),
            false => (members, configured),
        }
    }

    /// Addresses of the members, and of the configured nodes.
    pub(super) fn addresses(&self) -> (BTreeSet<Address>, BTreeSet<Address>) {
        let (members, configured) = (self.find(&self.members), self.find(&self.configured));
        // The name of the whole cluster and that of a member may lead to one node. If several
        // members share an IP address, a router selects the node by its name.
        let members = members.iter().map(|member| {
            let is_alone = only(&members, member).is_some();
            let same = only(&configured, member).filter(|_| is_alone);
            same.unwrap_or(member).clone()
        });
        (members.collect(), configured)
    }

    fn find(&self, names: &[String]) -> BTreeSet<Address> {
        let found = names.iter().flat_map(|name| match self.resolved.get(name) {
            Some(sockets) => sockets
                .iter()
                .map(|socket| address(name, *socket))
                .collect(),
            None => Vec::from_iter(self.proxied(name)),
        });
        found.take(NODES_MAX).collect()
    }
}

/// An address that was found for a `host:port`.
fn address(name: &str, socket: SocketAddr) -> Address {
    match (name.parse::<SocketAddr>(), name.rsplit_once(':')) {
        (Err(_), Some((host, _))) => Address::resolved(host, socket),
        _ => socket.into(),
    }
}

/// The address with the same socket as `wanted`, if there is exactly one.
fn only<'a>(all: &'a BTreeSet<Address>, wanted: &Address) -> Option<&'a Address> {
    let mut same = all
        .iter()
        .filter(|address| address.socket.is_some() && address.socket == wanted.socket);
    same.next().filter(|_| same.next().is_none())
}

/// The results of one round of lookups.
#[derive(Default)]
pub(super) struct Lookups {
    pub(super) found: Vec<(String, Vec<SocketAddr>)>,
    /// Names with their errors.
    pub(super) failed: Vec<(String, String)>,
}

/// Resolves names concurrently.
pub(super) async fn look_up(names: BTreeSet<String>) -> Lookups {
    let each = names.iter().map(|name| async move {
        match tokio::time::timeout(LOOKUP_TIMEOUT, tokio::net::lookup_host(name)).await {
            Ok(Ok(all)) => Ok(Vec::from_iter(all.take(NODES_MAX))),
            Ok(Err(error)) => Err(error.to_string()),
            Err(_) => Err("the lookup timed out".to_owned()),
        }
    });
    let results = join_all(Vec::from_iter(each)).await;
    let mut lookups = Lookups::default();
    for (name, result) in names.into_iter().zip(results) {
        match result {
            Ok(addresses) if addresses.is_empty() => {}
            Ok(addresses) => lookups.found.push((name, addresses)),
            Err(error) => lookups.failed.push((name, error)),
        }
    }
    lookups
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(names: &[&str]) -> Vec<String> {
        names.iter().map(|name| (*name).to_owned()).collect()
    }

    fn socket(text: &str) -> SocketAddr {
        text.parse().expect("an address")
    }

    fn known(configured: &[&str]) -> Names {
        Names::new(names(configured), Arc::default())
    }

    #[test]
    fn addresses_after_a_failed_lookup_are_the_last_known_ones() {
        let mut known = self::known(&["all.example:1", "10.0.0.9:1"]);
        assert_eq!(known.to_look_up(), BTreeSet::from(["all.example:1".into()]));
        let both = vec![socket("10.0.0.1:1"), socket("10.0.0.2:1")];
        known.set_resolved(vec![("all.example:1".into(), both)]);
        assert_eq!(known.addresses().1.len(), 3);
        known.set_resolved(Vec::new());
        assert_eq!(known.addresses().1.len(), 3);
        known.set_resolved(vec![("all.example:1".into(), vec![socket("10.0.0.3:1")])]);
        let now = [
            Address::resolved("all.example", socket("10.0.0.3:1")),
            socket("10.0.0.9:1").into(),
        ];
        assert_eq!(known.addresses().1, BTreeSet::from(now));
    }

    #[test]
    fn set_members_drops_addresses_of_former_members() {
        let mut known = self::known(&["10.0.0.9:1"]);
        assert!(known.set_members(names(&["10.0.0.1:1", "b.example:1"])));
        assert!(!known.set_members(names(&["10.0.0.1:1", "b.example:1"])));
        known.set_resolved(vec![
            ("b.example:1".into(), vec![socket("10.0.0.2:1")]),
            ("gone.example:1".into(), vec![socket("10.0.0.3:1")]),
        ]);
        let members = [
            socket("10.0.0.1:1").into(),
            Address::resolved("b.example", socket("10.0.0.2:1")),
        ];
        assert_eq!(known.addresses().0, BTreeSet::from(members));
        assert!(known.set_members(names(&["10.0.0.1:1"])));
        assert_eq!(known.resolved.len(), 2, "{known:?}");
        let many = (0..200).map(|n| format!("10.0.1.{n}:1")).collect();
        assert!(known.set_members(many));
        assert_eq!(known.addresses().0.len(), NODES_MAX);
    }

    #[test]
    fn addresses_with_the_same_socket_are_one_node_unless_members_share_it() {
        let mut known = self::known(&["all.example:1"]);
        let resolved = |name: &str, ip| (name.to_owned(), vec![socket(ip)]);
        known.set_members(names(&["a.example:1", "10.0.0.2:1"]));
        let both = vec![socket("10.0.0.1:1"), socket("10.0.0.2:1")];
        known.set_resolved(vec![
            ("all.example:1".to_owned(), both),
            resolved("a.example:1", "10.0.0.1:1"),
        ]);
        let (members, configured) = known.addresses();
        assert_eq!(members, configured);

        known.set_members(names(&["a.example:1", "b.example:1"]));
        known.set_resolved(vec![
            resolved("a.example:1", "10.0.0.1:1"),
            resolved("b.example:1", "10.0.0.1:1"),
        ]);
        let members = known.addresses().0;
        let hosts: Vec<_> = members.iter().map(|member| &*member.host).collect();
        assert_eq!(hosts, ["a.example", "b.example"]);
    }

    #[test]
    fn to_look_up_omits_names_behind_a_proxy() {
        let proxy = Proxy::new("http://proxy.example:3128", ".internal").expect("is good");
        let configured = names(&["a.example:1", "b.internal:1", "10.0.0.1:1"]);
        let known = Names::new(configured, Arc::new(proxy));
        assert_eq!(known.to_look_up(), BTreeSet::from(["b.internal:1".into()]));
        let shown: Vec<_> = known.addresses().1.iter().map(Address::to_string).collect();
        assert_eq!(shown, ["10.0.0.1:1", "a.example:1"]);
    }

    #[tokio::test]
    async fn look_up_with_an_unknown_name_returns_the_others() {
        let asked = names(&["localhost:7", "no.such.name.invalid:7"]);
        let found = look_up(asked.into_iter().collect()).await.found;
        assert_eq!(found.len(), 1, "{found:?}");
        assert!(found[0].1.contains(&socket("127.0.0.1:7")), "{found:?}");
    }
}

//! Keeps a client away from a server that its cluster has shut out as stolen.
//!
//! A client trusts the thief's certificate until it receives the revocation of its root. So it stores the addresses of
//! stolen servers that its stream brings, and refuses them even if no real server answers.
//!
//! A client may also have missed `lock -server`. So after its start, and after a time without a server, no new connection
//! is used until the client has asked all servers that it knows for those addresses. These calls carry no credential, and
//! their connections close at once.
//!
//! One answer is enough to exclude an address. The thief can answer in the same way about the real servers, and can have
//! added any number of members, so a vote would not help. The client then uses neither side until one is gone.

use std::collections::BTreeSet;
use std::io;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use aws_lc_rs::digest::{SHA256, digest};
use chancery_api::chancery::region::v1::region_client::RegionClient;
use chancery_api::chancery::region::v1::{GetRegionRequest, StolenServers};
use chancery_api::chancery::watch::v1::Update;
use chancery_base::environment::{Clock as _, SystemClock};
use futures::StreamExt as _;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout, timeout_at};
use tonic::Code;

use super::names::{self, Names};
use super::{Address, Servers, Shared, dial, lock};
use crate::state::{STOLEN_NAME, Store};
use crate::tls::Trust;
use crate::{missed_roots, wire};

/// How long the answers count without a heartbeat. A change to another server takes less.
const VALID_FOR: Duration = Duration::from_secs(15);
/// The same if no server can name stolen ones. Those of SPIRE and of older releases send no heartbeats either.
const VALID_FOR_OLDER_SERVERS: Duration = Duration::from_secs(6 * 3_600);
/// Time limit for all answers. It is shorter than that of the connection that waits for them.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
/// The same after a majority has answered.
const ANSWER_TIMEOUT_OF_REST: Duration = Duration::from_millis(250);
/// Time limit for names that are not resolved yet.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);
const RESPONSE_BYTES_MAX: usize = 128 << 10;
/// Limits of the stored addresses. A cluster has fewer and shorter ones.
const REPORTED_MAX: usize = 512;
const NAME_BYTES_MAX: usize = 512;

#[derive(Debug, PartialEq, thiserror::Error)]
#[error(
    "another server says that the server at this address was stolen; take the stolen machine off the network, \
     and out of DNS and load balancers; if a new server of yours has this address and no other one answers, \
     delete {file} in the data directory and restart",
    file = STOLEN_NAME
)]
pub(super) struct StolenServer;

/// What a client knows about stolen servers.
#[derive(Default)]
pub(super) struct Thefts {
    state: Mutex<State>,
    /// Locked while the servers are asked.
    asking: tokio::sync::Mutex<()>,
    /// Locked while the file is written, so that the last write has the latest addresses.
    saving: Mutex<()>,
}

#[derive(Default)]
struct State {
    is_enabled: bool,
    trust: Option<Trust>,
    /// The last known members, also while calls use only the configured servers.
    members: Vec<String>,
    reported: Reported,
    excluded: Excluded,
    /// The boot time at which the servers must be asked again. It also runs while the machine sleeps.
    valid_until: Duration,
    /// Counts the events that make `excluded` outdated.
    changes: u64,
    /// How many of them `excluded` includes.
    included_changes: u64,
}

/// The stolen servers that the client's stream has named.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Reported {
    /// As `host:port`.
    addresses: Vec<String>,
    /// The SHA-256 digests of the roots that the client trusted when `addresses` last changed.
    roots: Vec<String>,
}

#[derive(Debug, Default, PartialEq)]
struct Excluded {
    /// As `host:port`.
    names: BTreeSet<String>,
    /// Also those that other names lead to.
    addresses: BTreeSet<Address>,
}

struct Answer {
    address: Address,
    /// Its certificate leads to a root that the client trusts.
    is_verified: bool,
    /// `None` from SPIRE and from older releases.
    stolen: Option<StolenServers>,
}

impl Servers {
    /// From now on, refuses a server that another one names as stolen. `members` are the stored ones, each as `host:port`.
    pub fn avoid_stolen_servers(&self, members: Vec<String>) {
        let mut state = lock(&self.shared.thefts.state);
        (state.is_enabled, state.members) = (true, members);
    }

    /// Also refuses the stolen servers that an earlier process has stored.
    #[doc(hidden)]
    pub fn load_stolen_servers(&self, store: &Store) {
        let json = store.stolen();
        if let Some(reported) = json.and_then(|json| serde_json::from_slice(&json).ok()) {
            let mut state = lock(&self.shared.thefts.state);
            state.reported = reported;
            state.changes += 1;
        }
    }

    /// Takes the stolen servers from an update that the node at `sender` has sent, and saves them in the background.
    #[doc(hidden)]
    pub fn learn_stolen_servers(&self, update: &Update, sender: &Address, store: &Store) {
        let Some(stolen) = &update.stolen_addresses else {
            return;
        };
        // The thief may have given the stolen server the address of a load balancer, which may be this client's only way.
        let external = self.cluster().and_then(|cluster| cluster.external_address);
        let (of_sender, addresses): (Vec<String>, Vec<String>) = stolen
            .addresses
            .iter()
            .filter(|name| name.len() <= NAME_BYTES_MAX && Some(*name) != external.as_ref())
            .take(REPORTED_MAX)
            .cloned()
            .partition(|name| sender.is_at(name));
        let mut state = lock(&self.shared.thefts.state);
        // The sender may also be the stolen server. The others then say so.
        state.changes += u64::from(!of_sender.is_empty());
        if addresses == state.reported.addresses {
            // A new stream shows that the client has missed nothing.
            state.valid_until = SystemClock.boottime() + VALID_FOR;
            return;
        }
        state.reported = Reported {
            addresses: addresses.clone(),
            roots: state.roots(),
        };
        state.changes += 1;
        drop(state);
        lock(&self.connections).keep(|open| !addresses.iter().any(|name| open.is_at(name)));
        let (shared, store) = (Arc::clone(&self.shared), store.clone());
        tokio::task::spawn_blocking(move || shared.thefts.save(&store));
    }

    /// Behaves as if the servers had just named no stolen one. So a simulated host starts like one that has run for days.
    #[doc(hidden)]
    pub fn assume_no_stolen_servers(&self) {
        lock(&self.shared.thefts.state).valid_until = SystemClock.boottime() + VALID_FOR;
    }
}

impl State {
    /// The digests of the trusted roots.
    fn roots(&self) -> Vec<String> {
        let roots = self.trust.iter().flat_map(|trust| &trust.roots);
        roots.map(|der| hex::encode(digest(&SHA256, der))).collect()
    }

    /// The addresses that the stream has named, until the client trusts none of the roots of that time. The thief then
    /// fails the handshake, and the addresses may be those of new servers, or of another cluster.
    fn reported_addresses(&self) -> &[String] {
        let is_of_then = |root: &String| self.reported.roots.contains(root);
        match self.roots().iter().any(is_of_then) {
            true => &self.reported.addresses,
            false => &[],
        }
    }
}

impl Thefts {
    fn save(&self, store: &Store) {
        let _one_at_a_time = lock(&self.saving);
        let state = lock(&self.state);
        let is_needed = !state.reported.addresses.is_empty();
        let json = is_needed.then(|| serde_json::json!(state.reported).to_string());
        drop(state);
        store.save_stolen(json);
    }

    pub(super) fn set_trust(&self, trust: Option<&Trust>) {
        lock(&self.state).trust = trust.cloned();
    }

    /// A new member may have an excluded address.
    pub(super) fn set_members(&self, members: &[String]) {
        let mut state = lock(&self.state);
        if members.is_empty() || members == state.members {
            return;
        }
        if !state.excluded.names.is_empty() {
            state.changes += 1;
        }
        state.members = members.to_vec();
    }

    /// The watched node would have named a stolen server. After a gap, the heartbeat may be an old one from a buffer.
    pub(super) fn note_heartbeat(&self) {
        let (mut state, now) = (lock(&self.state), SystemClock.boottime());
        if now < state.valid_until {
            state.valid_until = now + VALID_FOR;
        }
    }

    /// Whether new connections wait for the answers of the servers.
    pub(super) fn is_asking(&self) -> bool {
        self.asking.try_lock().is_err()
    }

    fn must_ask(&self) -> bool {
        let state = lock(&self.state);
        let has_expired = state.valid_until <= SystemClock.boottime();
        state.is_enabled && (has_expired || state.changes != state.included_changes)
    }
}

impl Shared {
    /// Call it after the handshake of a new connection, so that nobody is asked while all servers are down.
    pub(super) async fn refuse_stolen(self: &Arc<Self>, address: &Address) -> io::Result<()> {
        if self.thefts.must_ask() && !self.is_only_address(address) {
            let shared = Arc::clone(self);
            // The task continues if this connection times out, so that the next one finds the answers.
            let asking = tokio::spawn(async move {
                let _one_at_a_time = shared.thefts.asking.lock().await;
                if shared.thefts.must_ask() {
                    shared.find_stolen().await;
                }
            });
            asking.await.map_err(io::Error::other)?;
        }
        match lock(&self.thefts.state).excluded.contains(address) {
            true => Err(io::Error::other(StolenServer)),
            false => Ok(()),
        }
    }

    /// Whether there is nobody else to ask. A client outside the cluster's network does not reach the members.
    fn is_only_address(&self, address: &Address) -> bool {
        let names = self.known_names();
        let (members, configured) = names.addresses();
        let is_other = |other: &Address| other != address;
        let has_no_other_member =
            members.len() >= names.members.len() && !members.iter().any(is_other);
        names.configured.len() == 1
            && configured == BTreeSet::from([address.clone()])
            && (has_no_other_member || names.is_outside())
            && !lock(&self.thefts.state).excluded.contains(address)
    }

    fn known_names(&self) -> Names {
        let members = lock(&self.thefts.state).members.clone();
        let mut names = lock(&self.names).clone();
        names.set_members(members);
        names
    }

    async fn find_stolen(self: &Arc<Self>) {
        let mut deadline = Instant::now() + ANSWER_TIMEOUT;
        let changes = lock(&self.thefts.state).changes;
        let mut names = self.known_names();
        let lookups = names
            .unresolved()
            .into_iter()
            .map(|name| timeout(LOOKUP_TIMEOUT, names::look_up(BTreeSet::from([name]))));
        for lookup in join_all(lookups).await.into_iter().flatten() {
            names.set_resolved(lookup.found);
        }
        let (members, configured) = names.addresses();
        let all = &members | &configured;
        let regular = match members.is_empty() || names.is_outside() {
            true => configured,
            false => members,
        };

        let mut calls = FuturesUnordered::new();
        for address in &all {
            calls.push(self.ask_for_stolen(address.clone()));
        }
        let mut answers = Vec::new();
        while let Ok(Some(answer)) = timeout_at(deadline, calls.next()).await {
            answers.extend(answer);
            if has_majority(&answers, &regular) {
                deadline = deadline.min(Instant::now() + ANSWER_TIMEOUT_OF_REST);
            }
        }

        let are_older = !answers.is_empty() && answers.iter().all(|one| one.stolen.is_none());
        let mut state = lock(&self.thefts.state);
        let excluded = Excluded::by(&answers, state.reported_addresses(), &regular, &names);
        for address in excluded.addresses.difference(&state.excluded.addresses) {
            tracing::warn!(%address, "{}", StolenServer);
        }
        state.excluded = excluded;
        state.included_changes = changes;
        state.valid_until = SystemClock.boottime()
            + match are_older {
                true => VALID_FOR_OLDER_SERVERS,
                false => VALID_FOR,
            };
    }

    /// `None` if the server does not answer.
    async fn ask_for_stolen(self: &Arc<Self>, address: Address) -> Option<Answer> {
        let trust = lock(&self.thefts.state).trust.clone();
        let (config, is_verified) = missed_roots::config_for_any_server(trust).ok()?;
        let channel = dial::dial_unchecked(&address, config, self);
        let mut client = RegionClient::new(channel).max_decoding_message_size(RESPONSE_BYTES_MAX);
        let request = GetRegionRequest {
            wants_stolen_servers: true,
        };
        let stolen = match client
            .get_region(wire::request(request, ANSWER_TIMEOUT))
            .await
        {
            Ok(response) => response.into_inner().stolen_servers,
            Err(status) if status.code() == Code::Unimplemented => None,
            Err(status) => {
                tracing::debug!(%address, %status, "cannot ask a server for stolen servers");
                return None;
            }
        };
        Some(Answer {
            address,
            is_verified: is_verified.load(Ordering::Relaxed),
            stolen,
        })
    }
}

impl Answer {
    /// `regular` are the addresses that the client usually calls.
    fn is_of_regular_server(&self, regular: &BTreeSet<Address>) -> bool {
        self.is_verified && regular.contains(&self.address)
    }
}

/// Whether most regular servers have answered. A single one does not count, because it may be the stolen one.
fn has_majority(answers: &[Answer], regular: &BTreeSet<Address>) -> bool {
    let is_regular = |answer: &&Answer| answer.is_of_regular_server(regular);
    let count = answers.iter().filter(is_regular).count();
    count >= 2 && 2 * count > regular.len()
}

impl Excluded {
    /// The `reported` addresses and the answers of regular servers always count. Other answers count only without a
    /// majority, or a server that was removed long ago could keep the client from the members.
    ///
    /// A real server may have no certificate that the client can verify, but neither has a stranger. So such an answer
    /// counts only at the address of a member.
    fn by(
        answers: &[Answer],
        reported: &[String],
        regular: &BTreeSet<Address>,
        names: &Names,
    ) -> Self {
        let (members, configured) = names.addresses();
        let all = &members | &configured;
        let is_decided = has_majority(answers, regular);
        let counts = |answer: &&Answer| match (is_decided, answer.is_verified) {
            (true, _) => answer.is_of_regular_server(regular),
            (false, true) => true,
            (false, false) => (&members & regular).contains(&answer.address),
        };
        // The thief may have given the stolen server the name of the whole cluster, or the address of a load balancer.
        let mut reported = reported.to_vec();
        reported.retain(|name| {
            names.members.contains(name) || !members.iter().any(|member| member.has_name(name))
        });
        let answered = answers.iter().filter(counts).filter_map(|answer| {
            let mut stolen = answer.stolen.as_ref()?.addresses.clone();
            stolen.retain(|name| !answer.address.has_name(name));
            Some((Some(&answer.address), stolen))
        });
        let mut excluded = Self::default();
        for (source, stolen) in answered.chain([(None, reported)]) {
            let sockets = names.sockets_only_of(&stolen);
            let calls_itself_so = |address: &Address| {
                let of_address = answers.iter().filter(|other| other.address == *address);
                let mut own = of_address.filter_map(|other| other.stolen.as_ref());
                own.any(|own| stolen.contains(&own.own_address))
            };
            let is_stolen = |address: &&Address| {
                stolen.iter().any(|name| address.has_name(name))
                    || address.socket.is_some_and(|one| sockets.contains(&one))
                    || calls_itself_so(address)
            };
            let others = all.iter().filter(|other| Some(*other) != source);
            excluded.addresses.extend(others.filter(is_stolen).cloned());
            excluded.names.extend(stolen);
        }
        excluded
    }

    fn contains(&self, address: &Address) -> bool {
        self.addresses.contains(address) || self.names.iter().any(|name| address.has_name(name))
    }
}

#[cfg(test)]
mod tests {
    use chancery_api::chancery::watch::v1::StolenAddresses;
    use chancery_identity::id::TrustDomain;
    use proptest::prelude::*;

    use super::*;
    use crate::proxy::Proxy;
    use crate::servers::cluster::KnownCluster;
    use crate::state::Keys;

    fn name(node: u8) -> String {
        format!("10.0.0.{node}:1")
    }

    fn address(node: u8) -> Address {
        std::net::SocketAddr::from(([10, 0, 0, node], 1)).into()
    }

    fn answer(node: u8, is_verified: bool, stolen: &[u8]) -> Answer {
        Answer {
            address: address(node),
            is_verified,
            stolen: Some(StolenServers {
                addresses: stolen.iter().copied().map(name).collect(),
                own_address: name(node),
            }),
        }
    }

    fn decide(names: &Names, answers: &[Answer], reported: &[String]) -> Excluded {
        let (members, configured) = names.addresses();
        let regular = match members.is_empty() {
            true => configured,
            false => members,
        };
        Excluded::by(answers, reported, &regular, names)
    }

    /// Which of the configured nodes 1 to 5 a client with these members excludes.
    fn excluded(members: &[u8], answers: &[Answer]) -> Vec<u8> {
        let mut names = Names::new((1..=5).map(name).collect(), Arc::default());
        names.set_members(members.iter().copied().map(name).collect());
        let excluded = decide(&names, answers, &[]);
        (1..=5)
            .filter(|node| excluded.contains(&address(*node)))
            .collect()
    }

    #[test]
    fn one_real_server_excludes_the_stolen_one_and_a_member_needs_no_known_root() {
        for (members, real, is_verified) in [
            (&[1, 2, 3][..], 1, true),
            (&[1, 2, 3][..], 1, false),
            (&[1, 2, 3][..], 4, true),
            (&[3][..], 1, true),
        ] {
            let answers = [answer(real, is_verified, &[3]), answer(3, true, &[])];
            assert_eq!(excluded(members, &answers), [3]);
        }
    }

    #[test]
    fn stranger_at_a_configured_address_excludes_nobody() {
        for members in [&[][..], &[1][..], &[1, 2, 3][..]] {
            let answers = [answer(1, true, &[]), answer(4, false, &[1])];
            assert!(excluded(members, &answers).is_empty(), "{members:?}");
        }
    }

    #[test]
    fn thief_with_most_members_excludes_the_real_one_but_is_excluded_too() {
        let answers = [
            answer(1, true, &[2, 3]),
            answer(2, true, &[1]),
            answer(3, true, &[1]),
        ];
        assert_eq!(excluded(&[1, 2, 3], &answers), [1, 2, 3]);
    }

    #[test]
    fn former_member_or_stranger_cannot_exclude_a_majority() {
        for (members, is_verified) in [(&[1, 2][..], true), (&[1, 2, 3][..], false)] {
            let answers = [
                answer(1, true, &[3]),
                answer(2, true, &[3]),
                answer(3, is_verified, &[1, 2]),
            ];
            assert_eq!(excluded(members, &answers), [3]);
        }
    }

    #[test]
    fn load_balancer_does_not_exclude_itself() {
        assert!(excluded(&[1, 2], &[answer(5, true, &[5])]).is_empty());
    }

    #[test]
    fn stolen_server_is_found_under_the_name_of_the_cluster() {
        let socket = |node| address(node).socket.expect("is an IP address");
        let alias = |node| Address::resolved("all.example", socket(node));
        let mut names = Names::new(vec!["all.example:1".into()], Arc::default());
        names.set_resolved(vec![("all.example:1".into(), [1, 2, 3].map(socket).into())]);
        let says = |node, own: &str, stolen: &[&str]| Answer {
            address: alias(node),
            is_verified: true,
            stolen: Some(StolenServers {
                addresses: stolen.iter().map(|name| (*name).to_owned()).collect(),
                own_address: own.to_owned(),
            }),
        };
        let answers = [
            says(1, "a.example:1", &["10.0.0.2:1", "c.example:1"]),
            says(3, "c.example:1", &[]),
        ];
        let expected = BTreeSet::from([alias(2), alias(3)]);
        assert_eq!(decide(&names, &answers, &[]).addresses, expected);
    }

    #[tokio::test(start_paused = true)]
    async fn call_is_hedged_only_after_the_servers_have_been_asked() {
        let names = (1..=3).map(name).collect();
        let servers = Servers::new(names, None, Proxy::default()).expect("is configured");
        let asking = servers.shared.thefts.asking.lock().await;
        let attempts = std::cell::Cell::new(0);
        let mut call = std::pin::pin!(servers.call(|_| {
            attempts.set(attempts.get() + 1);
            std::future::pending::<Result<(), tonic::Status>>()
        }));
        assert!(timeout(ANSWER_TIMEOUT, &mut call).await.is_err());
        assert_eq!(attempts.get(), 1);
        drop(asking);
        assert!(timeout(ANSWER_TIMEOUT, &mut call).await.is_err());
        assert_eq!(attempts.get(), 3);
    }

    fn trust(roots: &[u8]) -> Trust {
        Trust {
            trust_domain: TrustDomain::parse("example.org").expect("is a name"),
            roots: roots.iter().map(|root| vec![*root]).collect(),
        }
    }

    /// A client of the nodes 1 to 3 that trusts root 1. It opens no connection.
    struct Client {
        servers: Servers,
        store: Store,
    }

    impl Client {
        fn start(dir: &tempfile::TempDir) -> Self {
            Self::with_store(Store::open(dir.path(), Keys::Disk).expect("opens"))
        }

        fn with_store(store: Store) -> Self {
            let names = Vec::from_iter((1..=3).map(name));
            let servers = Servers::new(names.clone(), None, Proxy::default());
            let servers = servers.expect("is configured");
            servers.shared.thefts.set_trust(Some(&trust(&[1])));
            servers.avoid_stolen_servers(names);
            servers.load_stolen_servers(&store);
            Self { servers, store }
        }

        fn thefts(&self) -> &Thefts {
            &self.servers.shared.thefts
        }

        fn receive(&self, sender: u8, stolen: &[u8]) {
            let addresses = stolen.iter().copied().map(name).collect();
            let update = Update {
                stolen_addresses: Some(StolenAddresses { addresses }),
                ..Update::default()
            };
            self.servers
                .learn_stolen_servers(&update, &address(sender), &self.store);
            self.thefts().save(&self.store);
        }

        /// The nodes that it excludes if only node 3 answers.
        fn excluded(&self) -> Vec<u8> {
            let names = self.servers.shared.known_names();
            let state = lock(&self.thefts().state);
            let excluded = decide(&names, &[answer(3, true, &[])], state.reported_addresses());
            (1..=3)
                .filter(|node| excluded.contains(&address(*node)))
                .collect()
        }
    }

    #[tokio::test]
    async fn reported_server_is_refused_after_a_restart_until_a_member_has_its_address() {
        let dir = tempfile::tempdir().expect("a directory");
        let client = Client::start(&dir);
        client.receive(1, &[3]);
        assert_eq!(client.excluded(), [3]);

        let restarted = Client::with_store(client.store.clone());
        assert_eq!(restarted.excluded(), [3]);
        restarted.receive(1, &[3]);
        assert!(restarted.thefts().must_ask());

        client.receive(1, &[]);
        assert!(client.excluded().is_empty());
        assert!(!dir.path().join(STOLEN_NAME).exists());
    }

    #[tokio::test]
    async fn reported_server_is_refused_only_while_a_root_of_that_time_is_trusted() {
        let dir = tempfile::tempdir().expect("a directory");
        let client = Client::start(&dir);
        client.receive(1, &[3]);
        for (roots, expected) in [(&[1, 2][..], &[3][..]), (&[2][..], &[][..])] {
            client.thefts().set_trust(Some(&trust(roots)));
            client.receive(1, &[3]);
            assert_eq!(client.excluded(), expected);
        }
    }

    #[tokio::test]
    async fn address_of_the_stream_or_of_the_whole_cluster_is_not_stored() {
        let dir = tempfile::tempdir().expect("a directory");
        let client = Client::start(&dir);
        client.servers.set_cluster(Some(KnownCluster {
            external_address: Some(name(2)),
            ..KnownCluster::default()
        }));
        client.receive(1, &[1, 2]);
        assert!(client.excluded().is_empty());
        assert!(client.thefts().must_ask());
    }

    #[test]
    fn reported_name_of_the_whole_cluster_excludes_no_member() {
        let all = vec!["all.example:1".to_owned()];
        let socket = address(1).socket.expect("is an IP address");
        let mut names = Names::new(all.clone(), Arc::default());
        names.set_resolved(vec![(all[0].clone(), vec![socket])]);
        names.set_members(vec![name(1)]);
        assert_eq!(decide(&names, &[], &all), Excluded::default());
    }

    #[tokio::test]
    async fn must_ask_after_a_gap_or_a_theft_but_not_after_other_changes_of_members() {
        let dir = tempfile::tempdir().expect("a directory");
        let client = Client::start(&dir);
        let thefts = client.thefts();
        thefts.note_heartbeat();
        assert!(thefts.must_ask());

        client.receive(1, &[]);
        thefts.note_heartbeat();
        thefts.set_members(&[name(1), name(2), name(4)]);
        assert!(!thefts.must_ask());
        client.receive(1, &[3]);
        thefts.note_heartbeat();
        assert!(thefts.must_ask());
    }

    proptest! {
        #[test]
        fn nothing_that_the_thief_says_admits_a_stolen_server(
            added in prop::collection::vec((3..=5_u8, any::<bool>(), prop::collection::vec(1..=5_u8, 0..5)), 0..4),
        ) {
            let mut answers = vec![answer(1, true, &[3, 4, 5])];
            answers.extend(added.iter().map(|(node, is_verified, says)| answer(*node, *is_verified, says)));
            prop_assert!(excluded(&[1, 2, 3, 4, 5], &answers).ends_with(&[3, 4, 5]));
        }
    }
}

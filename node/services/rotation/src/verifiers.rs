//! Who has to know or forget a key, and how far each one is.
//!
//! [`Question::verifiers`] lists the candidates, and [`Question::standing`] decides for every kind of them.

use std::sync::Arc;

use chancery_department::roots::lacks_root_of;
use chancery_issuance::authority::kubelets::{reports_below, sync_seconds};
use chancery_issuance::authority::plan::{LEARNING, PRESENT_WITHIN, PROVERS_SEEN_WITHIN, made_at};
use chancery_issuance::authority::{is_trusted, proxies, trusting_revoked_root};
use chancery_issuance::signing::Job;
use chancery_raft_store::Directory;
use chancery_raft_store::directory::proxies::parse_holder;
use chancery_raft_store::model::{
    Agent, Authority, AuthorityKind, AuthorityStatus, Child, LockKind, Rotation, RotationReason,
};

use crate::backups::Missing;
use crate::facts::{Facts, date_jump};

/// A host that has not called for longer is offline. SPIRE's agent calls every 5 s.
const ONLINE_WITHIN: u64 = 15;
/// After a theft, a host, a downstream cluster or a minority of the servers delays the new key by at most so many seconds.
const CONFIRMS_WITHIN: i64 = 30;
/// Jobs receive the bundle only with an SVID. `chancery-agent exec` and the Python library renew it within half an hour.
const JOBS_RENEW_WITHIN: i64 = 30 * 60 + 10;
/// Only agents have IDs below this path.
const AGENTS_PATH: &str = "/spire/agent/";

/// What has to hold before the next step with an authority.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Need {
    /// Before it signs: verifiers have it.
    Knows,
    /// Before it is tainted, which moves the servers' SVIDs: their clients have the roots that sign now.
    Follows,
    /// Before it is revoked: nobody uses what it has signed.
    Released,
    /// Before the rotation is done: nobody trusts it.
    Dropped,
}

/// Somebody whom a step may affect.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Verifier {
    /// With either agent.
    Host(Arc<Agent>),
    /// A downstream Chancery cluster with its hosts.
    Cluster(Arc<Child>),
    /// A downstream server that does not report, by its path.
    Downstream(String),
    /// A member, or a removed server that may still serve.
    Server(u64),
    /// The upstream CA, or the parent of an isolated department, with all that it serves.
    Upstream,
    /// Has SVIDs or tokens, minted or from an agent, until a Unix second.
    Holder {
        path: String,
        until: i64,
    },
    /// Those that are not recorded by name; `None` if there is no answer at all.
    OtherHolders(Option<i64>),
    Jobs,
    Partners,
    Kubelets,
    /// The Istio proxies that get their certificates from this cluster.
    Proxies,
    /// Those of a cluster below it.
    ProxiesBelow(Box<ReportedProxies>),
    OidcVerifiers,
    /// Their agents send them no updates.
    LockedWorkloads,
    /// The date, which decides what has expired.
    Clock,
    /// Whoever has to restore the cluster after all servers are lost.
    Backup(Missing),
}

/// What a downstream cluster has reported about its Istio proxies.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct ReportedProxies {
    /// Path of the downstream server that sent the report.
    pub(crate) path: String,
    /// Longest lifetime of their certificates.
    pub(crate) seconds: u32,
    /// The roots that all of them have, and no others; empty while they may differ.
    root_ids: Vec<String>,
    /// The report has taken much longer than the proxies need.
    pub(crate) is_overdue: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Standing {
    Confirmed,
    /// By running time, it cannot depend on the old state any more.
    Expired,
    /// It has not confirmed, but is not waited for: by `-force` or a lock, because it is offline, or because waiting would not help it.
    Waived,
    Waiting,
}

/// Whether a need is met for one authority.
pub(crate) struct Question<'a> {
    pub(crate) directory: &'a Directory,
    pub(crate) facts: &'a Facts,
    pub(crate) need: Need,
    pub(crate) authority: &'a Authority,
    /// The authority is stolen, or takes the place of a stolen one.
    pub(crate) is_theft: bool,
    /// The open rotation, if it is forced and covers the authority.
    pub(crate) forced: Option<&'a Rotation>,
}

impl Question<'_> {
    /// All who matter to this need.
    pub(crate) fn verifiers(&self) -> Vec<Verifier> {
        let (directory, authority) = (self.directory, self.authority);
        let members = directory.members().map(|member| member.node_id);
        let mut servers = Vec::from_iter(members.chain(self.facts.behind.iter().copied()));
        servers.sort_unstable();
        servers.dedup();
        let mut all = Vec::from_iter(servers.into_iter().map(Verifier::Server));
        match self.need {
            Need::Knows | Need::Dropped => {
                all.extend([Verifier::Upstream, Verifier::OidcVerifiers]);
                if self.changes_bundle() {
                    all.extend(self.clients());
                    all.extend([
                        Verifier::Jobs,
                        Verifier::Partners,
                        Verifier::Kubelets,
                        Verifier::LockedWorkloads,
                    ]);
                    all.extend(self.proxies());
                }
            }
            Need::Follows => {
                all.extend(self.depends_on_date().then_some(Verifier::Clock));
                if !self.is_theft
                    && directory
                        .members()
                        .any(|m| m.server_svid_issuer == authority.id)
                {
                    all.extend(self.clients());
                }
            }
            Need::Released => {
                let holders = self.facts.holders.get(&authority.sequence);
                let named = holders.iter().flat_map(|holders| &holders.named);
                all.extend(named.map(|(path, until)| Verifier::Holder {
                    path: path.clone(),
                    until: *until,
                }));
                if holders.is_none_or(|holders| holders.unnamed || holders.others > 0) {
                    all.push(Verifier::OtherHolders(holders.map(|holders| holders.until)));
                }
            }
        }
        all.extend(self.missing_backup().map(Verifier::Backup));
        all
    }

    /// The one rule for each kind of verifier. Whatever is not known is [`Standing::Waiting`].
    pub(crate) fn standing(&self, verifier: &Verifier) -> Standing {
        let (settings, kind) = (&self.facts.settings, self.authority.kind());
        let is_x509 = kind == AuthorityKind::X509;
        // A stolen key is worse than some failed connections.
        let unless_urgent = |seconds| {
            if self.is_theft && self.need == Need::Knows {
                0
            } else {
                seconds
            }
        };
        match verifier {
            Verifier::Host(agent) => self.of_host(agent),
            Verifier::Cluster(child) => self.of_cluster(child),
            Verifier::Downstream(path) => match self.need {
                Need::Dropped if self.trusting(path) => self.unconfirmed(),
                _ => self.after(LEARNING),
            },
            Verifier::Server(node) => self.of_server(*node),
            Verifier::Upstream => self.of_upstream(),
            Verifier::Holder { path, until } => match self.directory.agent(path) {
                // A banned or evicted agent, or a department's removed node, cannot renew.
                Some(agent) if agent.is_banned() || agent.is_removed_node() => Standing::Expired,
                None if path.starts_with(AGENTS_PATH) => Standing::Expired,
                None if parse_holder(path).is_some() => self.of_mesh(*until),
                _ => self.of_holder(*until),
            },
            Verifier::OtherHolders(until) => self.of_holder(until.unwrap_or(i64::MAX)),
            Verifier::Jobs => self.after(unless_urgent(if is_x509 {
                jobs_seconds(self.directory, self.facts)
            } else {
                0
            })),
            Verifier::Partners => self.after(settings.refresh_hint.into()),
            Verifier::Kubelets => self.after(unless_urgent(
                sync_seconds(self.directory, kind, settings.bundle_sync_seconds).into(),
            )),
            Verifier::OidcVerifiers => self.after(unless_urgent(match kind {
                AuthorityKind::X509 => 0,
                AuthorityKind::Jwt => settings.key_cache_seconds.into(),
                _ if self.directory.swarms().all().next().is_none() => 0,
                _ => LEARNING.max(settings.key_cache_seconds.into()),
            })),
            Verifier::Proxies => self.after(unless_urgent(
                proxy_seconds(self.directory, self.facts).into(),
            )),
            Verifier::ProxiesBelow(reported) => self.of_proxies_below(reported),
            Verifier::LockedWorkloads => {
                let mut locks = self.directory.locks().after(&[]);
                let is_frozen = locks
                    .any(|lock| lock.kind() == LockKind::Id && !lock.has_ended(self.facts.time))
                    || self
                        .directory
                        .departments()
                        .all()
                        .any(|department| department.suspended);
                match is_frozen && self.need == Need::Dropped {
                    true => Standing::Waived,
                    false => Standing::Confirmed,
                }
            }
            Verifier::Clock => match (date_jump(self.facts.time), self.forced) {
                (None, _) => Standing::Confirmed,
                (Some(_), Some(_)) => Standing::Waived,
                (Some(_), None) => Standing::Waiting,
            },
            Verifier::Backup(missing) => self.of_backup(*missing),
        }
    }

    /// Whether a wrong date would make the taint a mistake. A root from a wrong date is invalid after the correction, so
    /// hosts need the old one. A key for tokens needs the wait only if the date may be why it is retired.
    fn depends_on_date(&self) -> bool {
        let open = self.directory.rotations().open();
        let is_asked_for = self.is_theft || open.is_some_and(|open| open.replaces(self.authority));
        self.authority.kind() == AuthorityKind::X509 || !is_asked_for
    }

    /// What the revocation of a root needs, or has left to do. A stolen root never waits for a backup.
    fn missing_backup(&self) -> Option<Missing> {
        let (root, time) = (self.authority, self.facts.time);
        let is_concerned = root.kind() == AuthorityKind::X509
            && root.tainted
            && !root.has_upstream_root()
            && !time.settled().has_passed(root.expires_at)
            && (self.need == Need::Dropped || self.need == Need::Released && !self.is_theft);
        let tainted_at = time.unix_seconds() - self.since();
        let missing = self.facts.backups.missing(&root.id, tainted_at, time);
        missing.filter(|_| is_concerned)
    }

    /// A person who has asked for the revocation is told to copy the backup. Otherwise a daily job needs its time.
    fn of_backup(&self, missing: Missing) -> Standing {
        let is_asked_for = self.directory.rotations().open().is_some_and(|open| {
            open.reason() != RotationReason::Removal && open.replaces(self.authority)
        });
        match (self.need, missing) {
            (Need::Dropped, _) => Standing::Waived,
            (_, Missing::Copy { .. }) if is_asked_for => Standing::Waived,
            _ => self.unconfirmed(),
        }
    }

    /// Seconds of running time since the authority was prepared, activated, tainted or revoked.
    pub(crate) fn since(&self) -> i64 {
        let time = self.facts.time;
        match self.authority.changed {
            Some(changed) => (time.running().0 - changed.running_ms) / 1_000,
            // An older version has changed it, at some time after its creation.
            None => time.settled().unix_seconds() - made_at(self.authority),
        }
    }

    /// Whether verifiers have to learn of the authority. Below an upstream CA, only its root matters to them.
    fn changes_bundle(&self) -> bool {
        let authority = self.authority;
        let mut others = self.directory.authorities_of(authority.kind());
        match authority.kind() {
            AuthorityKind::Wag | AuthorityKind::Access => false,
            _ if !authority.has_upstream_root() => true,
            _ if self.need == Need::Dropped => authority.has_lost_root,
            _ => !others.any(|a| {
                a.status() == AuthorityStatus::Active && a.upstream_root == authority.upstream_root
            }),
        }
    }

    /// Those who fetch the bundle from the servers.
    fn clients(&self) -> Vec<Verifier> {
        let directory = self.directory;
        let is_downstream = |path: &str| directory.downstream_entry(path).is_some();
        let clusters = directory
            .children()
            .filter(|child| is_downstream(&child.path) && child.is_current());
        let now = self.facts.time.settled().unix_seconds();
        let reports = |path, cluster| {
            directory
                .child(path, cluster)
                .is_some_and(|child| child.trusted_roots.is_some() || !child.is_current())
        };
        let silent = directory
            .downstream_cas()
            .filter(|ca| now < ca.expires_at && !reports(&ca.caller_path, &ca.cluster_id));
        let mut paths = Vec::from_iter(
            silent
                .map(|ca| &ca.caller_path)
                .filter(|path| is_downstream(path)),
        );
        paths.sort_unstable();
        paths.dedup();
        hosts(directory)
            .map(|agent| Verifier::Host(Arc::clone(agent)))
            .chain(clusters.cloned().map(Verifier::Cluster))
            .chain(paths.into_iter().cloned().map(Verifier::Downstream))
            .collect()
    }

    /// They verify only X.509-SVIDs.
    fn proxies(&self) -> Vec<Verifier> {
        if self.authority.kind() != AuthorityKind::X509 {
            return Vec::new();
        }
        let below = reports_below(self.directory)
            .filter(|(_, report)| report.proxy_seconds > 0)
            .map(|(path, report)| {
                let seconds = report.proxy_seconds.min(proxies::SECONDS_MAX);
                Verifier::ProxiesBelow(Box::new(ReportedProxies {
                    path: path.to_owned(),
                    seconds,
                    root_ids: report.proxy_root_ids,
                    is_overdue: self.since() > 2 * i64::from(seconds) + LEARNING,
                }))
            });
        below.chain([Verifier::Proxies]).collect()
    }

    fn of_proxies_below(&self, reported: &ReportedProxies) -> Standing {
        let root = match self.authority.has_upstream_root() {
            true => &self.authority.upstream_root,
            false => &self.authority.id,
        };
        let have_root = reported.root_ids.contains(root);
        let is_met = match self.need {
            Need::Dropped => !have_root && !reported.root_ids.is_empty(),
            _ => have_root || self.is_theft,
        };
        match is_met {
            true => Standing::Confirmed,
            false => self.unconfirmed(),
        }
    }

    /// A mesh as a holder. If a theft has replaced all roots, a proxy that has not renewed lacks the new ones. It then cannot connect
    /// to those that have, whether they trust the stolen root or not. So only istiod's new certificate is awaited.
    fn of_mesh(&self, until: i64) -> Standing {
        let directory = self.directory;
        let theft = directory.rotations().after_theft();
        let has_only_new_roots = theft.is_some_and(|theft| {
            directory
                .authorities_of(AuthorityKind::X509)
                .all(|a| a.status() != AuthorityStatus::Active || a.sequence > theft.old_up_to)
        });
        let has_istiod_renewed = self.since() >= i64::from(self.facts.settings.bundle_sync_seconds);
        match self.of_holder(until) {
            Standing::Waiting if self.is_theft && has_only_new_roots && has_istiod_renewed => {
                Standing::Waived
            }
            standing => standing,
        }
    }

    /// The authorities that a client has to have.
    fn needed(&self) -> impl Iterator<Item = &Authority> {
        let signing = self
            .directory
            .authorities_of(self.authority.kind())
            .map(|a| &**a);
        let signing =
            signing.filter(|a| self.need == Need::Follows && a.status() == AuthorityStatus::Active);
        signing.chain((self.need != Need::Follows).then_some(self.authority))
    }

    /// Sequence number of the first trust bundle that meets the need.
    fn bundle_sequence(&self) -> u64 {
        let latest = self.directory.cluster().bundle_sequence;
        let first = |a: &Authority| a.changed.map_or(latest, |changed| changed.bundle_sequence);
        self.needed().map(first).max().unwrap_or(latest)
    }

    /// For a verifier that cannot confirm, and has the current bundle after so many seconds.
    fn after(&self, seconds: i64) -> Standing {
        match self.since() {
            _ if seconds == 0 => Standing::Confirmed,
            since if since > seconds => Standing::Expired,
            _ => self.unconfirmed(),
        }
    }

    /// Even `-force` leaves everybody the time to do what needs no person.
    fn unconfirmed(&self) -> Standing {
        let is_over = self.need == Need::Follows || self.since() >= LEARNING;
        match self.forced.is_some() && is_over {
            true => Standing::Waived,
            false => Standing::Waiting,
        }
    }

    /// As [`Self::unconfirmed`], for a host or a cluster.
    fn unconfirmed_client(&self) -> Standing {
        match self.is_theft && self.need == Need::Knows && self.since() >= CONFIRMS_WITHIN {
            true => Standing::Waived,
            false => self.unconfirmed(),
        }
    }

    fn of_host(&self, agent: &Agent) -> Standing {
        let (host, time) = (self.facts.hosts.get(agent.sequence), self.facts.time);
        let is_listed = |list: &chancery_raft_store::model::HostList| {
            list.sequences.binary_search(&agent.sequence).is_ok()
        };
        let has_dropped = self.need == Need::Dropped
            && self
                .authority
                .trusted_by
                .as_ref()
                .is_some_and(|list| !is_listed(list));
        let expires_at = agent
            .pending
            .iter()
            .map(|svid| svid.expires_at)
            .fold(agent.expires_at, i64::max);
        let is_offline = host.silent_seconds > ONLINE_WITHIN;
        let has_expired = is_offline && time.is_over(expires_at);
        let returns = agent.may_return(
            self.facts.settings.return_within,
            time.settled().unix_seconds(),
        );
        match self.need {
            _ if host.bundle_sequence >= self.bundle_sequence() || has_dropped => {
                Standing::Confirmed
            }
            // Fleets that scale down leave such records behind.
            _ if has_expired && agent.can_reattest => Standing::Expired,
            _ if agent.locked => Standing::Waived,
            Need::Knows if is_offline => Standing::Waived,
            Need::Follows if has_expired && !returns => Standing::Expired,
            Need::Dropped if has_expired => Standing::Waived,
            _ => self.unconfirmed_client(),
        }
    }

    fn of_cluster(&self, child: &Child) -> Standing {
        let is_root = self.authority.kind() == AuthorityKind::X509;
        let is_behind = match self.need {
            Need::Dropped => child.trusted_roots.is_some() && self.trusting(&child.path),
            _ => {
                is_root
                    && self
                        .needed()
                        .any(|a| lacks_root_of(self.directory, child, a))
            }
        };
        // The report of a dropped root includes the hosts. The version of a bundle is recorded only while it is awaited.
        let is_awaited = self.need == Need::Knows || !is_root && self.authority.has_left_bundle();
        match child.bundle_sequence {
            _ if is_behind => self.unconfirmed_client(),
            _ if self.need == Need::Follows || is_root && self.need == Need::Dropped => {
                Standing::Confirmed
            }
            Some(sequence) if is_awaited && self.authority.changed.is_some() => {
                match sequence >= self.bundle_sequence() {
                    true => Standing::Confirmed,
                    false => self.unconfirmed_client(),
                }
            }
            _ => self.after(LEARNING),
        }
    }

    /// Whether the downstream server with this path may trust the revoked root.
    fn trusting(&self, path: &String) -> bool {
        let now = self.facts.time.settled().unix_seconds();
        trusting_revoked_root(self.directory, self.authority, now)
            .paths()
            .contains(path)
    }

    fn of_server(&self, node: u64) -> Standing {
        let (facts, member) = (self.facts, self.directory.member(node));
        let is_down = !facts.members.is_present(node);
        let is_missing = match self.need {
            Need::Knows => {
                let within = if self.forced.is_some() {
                    PRESENT_WITHIN
                } else {
                    PROVERS_SEEN_WITHIN
                };
                let is_unconfirmed = self
                    .directory
                    .unconfirmed_members()
                    .any(|m| m.node_id == node);
                let is_absent_owner = self.authority.node_id == node && is_down;
                let lacks_key = facts
                    .members
                    .missing(self.authority, within)
                    .contains(&node);
                // A stolen key that signs is worse than a server that does not.
                let is_left_behind = self.is_theft
                    && self.since() >= CONFIRMS_WITHIN
                    && facts.members.is_proved_by_majority(self.authority);
                return match lacks_key {
                    _ if is_unconfirmed || is_absent_owner => Standing::Waiting,
                    true if is_left_behind => Standing::Waived,
                    true => Standing::Waiting,
                    false => Standing::Confirmed,
                };
            }
            Need::Follows => false,
            // SPIRE's agent exits if the server's SVID has an unknown root.
            Need::Released
                if self.authority.tainted
                    && member.is_some_and(|m| m.server_svid_issuer == self.authority.id) =>
            {
                return match self.is_theft && self.lacks_signing_key(node) {
                    _ if self.has_stopped_issuing(node) && !has_spire_agents(self.directory) => {
                        Standing::Waived
                    }
                    _ if is_down => self.unconfirmed(),
                    true if facts.unheard.contains(&node) => self.unconfirmed(),
                    // It closes its agent port when it applies the revocation.
                    true if self.since() >= LEARNING => Standing::Waived,
                    _ => Standing::Waiting,
                };
            }
            Need::Released => facts.unheard.contains(&node),
            Need::Dropped
                if self
                    .directory
                    .unconfirmed_members()
                    .any(|m| m.node_id == node) =>
            {
                return Standing::Waiting;
            }
            Need::Dropped => {
                facts.behind.contains(&node) || facts.bundle_sequence < self.bundle_sequence()
            }
        };
        match is_missing {
            false => Standing::Confirmed,
            // It may be the thief's. Its hosts are waited for like all others.
            true if member.is_none() && self.is_theft => Standing::Expired,
            true if self.has_stopped_issuing(node) => Standing::Waived,
            true => self.unconfirmed(),
        }
    }

    /// Whether a server is down or cannot store changes, and the authority's last change is so old that no server issues
    /// from an earlier state.
    fn has_stopped_issuing(&self, node: u64) -> bool {
        self.authority.changed.is_some()
            && self.facts.behind.contains(&node)
            && self.facts.stale_after.is_some_and(|at| self.since() > at)
    }

    /// Whether a shared authority signs without this member, which therefore cannot replace its server SVID.
    fn lacks_signing_key(&self, node: u64) -> bool {
        self.directory
            .authorities_of(self.authority.kind())
            .filter(|a| a.status() == AuthorityStatus::Active && a.node_id == 0)
            .any(|a| !a.proved_by.contains(&node))
    }

    fn of_upstream(&self) -> Standing {
        let (authority, time) = (self.authority, self.facts.time);
        let is_bundle_key = !matches!(authority.kind(), AuthorityKind::Wag | AuthorityKind::Access);
        let id = if authority.has_upstream_root() {
            &authority.upstream_root
        } else {
            &authority.id
        };
        let is_published =
            authority.kind().signs_tokens() && self.directory.cluster().upstream.is_some();
        match (self.need, &self.facts.keys_at_parent) {
            _ if !is_bundle_key => Standing::Confirmed,
            // `-force` cannot help: all workloads outside this cluster go by the upstream.
            (Need::Dropped, _)
                if is_trusted(self.directory, authority, time.settled().unix_seconds()) =>
            {
                match self.is_theft || !authority.has_upstream_root() {
                    true => Standing::Waiting,
                    false => Standing::Waived,
                }
            }
            (Need::Dropped, Some(Ok(keys))) if keys.authority_ids.contains(&authority.id) => {
                Standing::Waiting
            }
            (Need::Dropped, Some(Ok(keys))) if !keys.is_passed_on => Standing::Waived,
            (Need::Dropped, Some(Err(_))) => Standing::Waiting,
            (Need::Knows, Some(Ok(keys)))
                if keys.is_passed_on && !keys.authority_ids.contains(id) =>
            {
                self.unconfirmed()
            }
            (Need::Knows, Some(Err(_))) => self.unconfirmed(),
            // The hosts of the parent and of other departments do not report here.
            (Need::Knows, at_parent)
                if at_parent.is_some() || is_published && self.facts.has_parent =>
            {
                self.after(LEARNING)
            }
            _ => Standing::Confirmed,
        }
    }

    fn of_holder(&self, until: i64) -> Standing {
        let (authority, time) = (self.authority, self.facts.time);
        // What was signed under a wrong date expires by that date. Nothing has had a longer lifetime than this.
        let is_outlived = authority
            .wrong_date
            .is_some_and(|wrong| until > wrong.from && self.since() > until - wrong.from);
        // Holders cannot hand back tokens, so waiting does not help them.
        let is_waived = |rotation: &Rotation| {
            authority.kind().signs_tokens()
                || rotation
                    .holders_waived_ms
                    .is_some_and(|ms| ms <= time.running().0)
        };
        match self.forced {
            _ if time.is_over(until) || is_outlived => Standing::Expired,
            Some(rotation) if is_waived(rotation) => self.unconfirmed(),
            _ => Standing::Waiting,
        }
    }
}

/// The agents of hosts that are not gone for good. The servers of downstream clusters are agents too.
pub(crate) fn hosts(directory: &Directory) -> impl Iterator<Item = &Arc<Agent>> {
    let is_server = |agent: &Agent| {
        agent.member.is_some()
            || agent.agent_version.is_empty()
                && directory
                    .direct_entries(agent)
                    .any(|entry| directory.is_attached_server(entry))
    };
    directory
        .agents_after(0)
        .filter(move |agent| !agent.is_banned_for_good() && !is_server(agent))
}

fn has_spire_agents(directory: &Directory) -> bool {
    hosts(directory).any(|agent| !agent.agent_version.starts_with("chancery-"))
}

/// Seconds that this cluster's Istio proxies need to receive the roots; 0 if it has none.
pub(crate) fn proxy_seconds(directory: &Directory, facts: &Facts) -> u32 {
    let now = facts.time.settled().unix_seconds();
    proxies::own_seconds(directory, facts.settings.proxy_seconds, now)
}

/// Whether a host has called recently, or no member has run for long enough to tell.
pub(crate) fn may_be_online(facts: &Facts, agent: &Agent) -> bool {
    facts.hosts.get(agent.sequence).silent_seconds <= ONLINE_WITHIN
}

/// Seconds that the jobs and functions of platforms need to receive a bundle; 0 if none holds an SVID.
pub(crate) fn jobs_seconds(directory: &Directory, facts: &Facts) -> i64 {
    let now = facts.time.settled().unix_seconds();
    let has_jobs = directory
        .authorities_of(AuthorityKind::X509)
        .any(|authority| {
            let mut holders =
                directory.holders_after(AuthorityKind::X509, &authority.id, Job::PLATFORMS, now);
            holders
                .next()
                .is_some_and(|(path, _)| path.starts_with(Job::PLATFORMS))
        });
    if has_jobs { JOBS_RENEW_WITHIN } else { 0 }
}

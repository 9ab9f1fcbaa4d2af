//! Reports SVIDs that verifiers refuse because of the CAs above this cluster.

use std::sync::Arc;
use std::time::Duration;

use chancery_base::environment::next_tick;
use chancery_conditions::catalogue::authorities::{
    CHAIN_INCOMPATIBLE, CHAIN_UNUSABLE, DNS_NAME_NOT_PERMITTED,
};
use chancery_identity::pki::{Certificate, ChainLimits};
use chancery_raft_store::view::Table;

use super::INTERVAL;
use crate::authority::issuer::Issuer;
use crate::authority::needs::Needs;
use crate::authority::server_svid::ServerSvid;
use crate::issue::Subject;

const ENTRIES_INTERVAL: Duration = Duration::from_secs(5);
/// Entries that are read under one lock, and the pause after them.
const PAGE: usize = 1_000;
const PAGE_PAUSE: Duration = Duration::from_millis(50);

/// Never returns.
pub(super) async fn watch(issuer: &Issuer) {
    loop {
        let chains = Vec::from_iter(
            issuer
                .state()
                .local()
                .chain_limits()
                .map(|(authority, limits)| (authority.id.clone(), limits)),
        );
        let (mut refusals, mut warnings) = (Vec::new(), Vec::new());
        for (authority_id, limits) in chains {
            let subject = subject_of(issuer.server_svid()).unwrap_or_default();
            let needs = Needs::of(issuer.state(), issuer.ca_keys(), &subject);
            let cause = |reasons: Vec<String>| {
                (!reasons.is_empty())
                    .then(|| format!("SVIDs of authority {authority_id}: {}", reasons.join("; ")))
            };
            let found = needs.check(&limits);
            refusals.extend(cause(found.0));
            warnings.extend(cause(found.1));
        }
        CHAIN_UNUSABLE.set("", refusals.first());
        CHAIN_INCOMPATIBLE.set("", warnings.first());
        next_tick(INTERVAL).await;
    }
}

/// A CredentialComposer plugin may change the subject of SVIDs, which the server's own shows.
fn subject_of(server: &ServerSvid) -> Option<Vec<u8>> {
    server
        .chain()
        .and_then(|chain| {
            Some(
                Certificate::parse(chain.first()?)
                    .ok()?
                    .subject_der()
                    .to_vec(),
            )
        })
        .or_else(|| Subject::of_svids().to_name_der().ok())
}

/// Never returns.
pub(super) async fn watch_entries(issuer: &Issuer) {
    let mut checked = None;
    loop {
        let tables = [Table::Entries, Table::Authorities, Table::BundleAuthorities];
        let is_leader = issuer.state().consensus().is_leader();
        let current = Some((issuer.state().local().revision(&tables), is_leader));
        if std::mem::replace(&mut checked, current) == current {
            next_tick(ENTRIES_INTERVAL).await;
            continue;
        }
        let chains: Vec<_> = issuer
            .state()
            .local()
            .chain_limits()
            .map(|(_, limits)| limits)
            .filter(ChainLimits::limits_dns_names)
            .collect();
        let (mut after, mut count, mut first) = (0, 0, None);
        while !chains.is_empty() && is_leader {
            let page: Vec<_> = issuer
                .state()
                .local()
                .entries_after(after)
                .take(PAGE)
                .map(Arc::clone)
                .collect();
            let Some(last) = page.last() else { break };
            after = last.sequence;
            for entry in &page {
                if let Some(why) = entry
                    .dns_names
                    .iter()
                    .find_map(|name| chains.iter().find_map(|limits| limits.check_dns_name(name)))
                {
                    count += 1;
                    first.get_or_insert_with(|| format!("entry {}: {why}", entry.id));
                }
            }
            tokio::time::sleep(PAGE_PAUSE).await;
        }
        DNS_NAME_NOT_PERMITTED.set(
            "",
            first.map(|first| format!("{first}; entries with such a name: {count}")),
        );
        next_tick(ENTRIES_INTERVAL).await;
    }
}

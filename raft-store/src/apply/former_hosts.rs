//! Records in a sign-in the names that its host has lost.
//!
//! A thief with a sign-in on a stolen host can remove, replace or rename that host, and give the name to another machine.
//! A lock of the name must still find that sign-in.

use std::collections::{BTreeMap, BTreeSet};

use crate::feed::ChangeKind;
use crate::model::Agent;
use crate::store::StoreError;
use crate::view::Txn;

/// Updates `SignIn::former_hosts` after a command.
pub(super) fn record(txn: &mut Txn<'_>) -> Result<(), StoreError> {
    let lost = lost_names(txn)?;
    let mut by_address: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    let mut by_fingerprint: BTreeMap<&[u8], BTreeSet<&str>> = BTreeMap::new();
    for (name, host) in &lost {
        let addresses = host.earlier_addresses.iter().chain([&host.address]);
        for address in addresses.filter(|address| !address.is_empty()) {
            by_address.entry(address).or_default().insert(name);
        }
        if !host.machine_fingerprint.is_empty() {
            let names = by_fingerprint.entry(&host.machine_fingerprint);
            names.or_default().insert(name);
        }
    }
    if by_address.is_empty() && by_fingerprint.is_empty() {
        return Ok(());
    }
    for mut sign_in in txn.sign_ins()?.into_iter().filter(|one| !one.ended) {
        let at_address = sign_in
            .ip_address()
            .and_then(|address| by_address.get(address.to_string().as_str()));
        let on_machine = by_fingerprint.get(sign_in.machine_fingerprint.as_slice());
        let count = sign_in.former_hosts.len();
        for name in at_address.into_iter().chain(on_machine).flatten() {
            if !sign_in.may_be_on_former_host(name) {
                sign_in.former_hosts.push((*name).to_owned());
            }
        }
        if sign_in.former_hosts.len() > count {
            txn.put_sign_in(&sign_in);
        }
    }
    Ok(())
}

/// The paths of the agents that the command has removed, and of the aliases that it has deleted or changed. Each comes
/// with its host.
fn lost_names(txn: &Txn<'_>) -> Result<Vec<(String, Agent)>, StoreError> {
    let trust_domain = txn.cluster()?.map_or("", |cluster| &cluster.trust_domain);
    let mut lost = Vec::new();
    for change in txn.changes() {
        let (name, agent_path) = match change {
            ChangeKind::AgentRemoved(path) => (path.as_str(), path.as_str()),
            ChangeKind::EntryRemoved(alias)
            | ChangeKind::EntrySet {
                before: Some(alias),
                ..
            } if alias.is_join_token_alias(trust_domain) => {
                (alias.spiffe_path.as_str(), alias.parent_path.as_str())
            }
            _ => continue,
        };
        if txn.is_upgraded()?
            && let Some(host) = txn.agent_before_command(agent_path)?
        {
            lost.push((name.to_owned(), host));
        }
    }
    Ok(lost)
}

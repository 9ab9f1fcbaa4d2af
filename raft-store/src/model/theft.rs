//! After the theft of a server: where hosts may still find it, and who decides about the servers that the thief may
//! have added.

use std::collections::BTreeSet;

use prost::Message;

use super::{Member, Rotations};
use crate::command::{Actor, Breach, Rule};

/// An address for agents that a server no longer has, because it has moved or left.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct FormerAddress {
    /// The server.
    #[prost(uint64, tag = "1")]
    pub node_id: u64,
    /// host:port.
    #[prost(string, tag = "2")]
    pub api_address: String,
}

impl FormerAddress {
    const COUNT_MAX: usize = 256;
    const OF_SERVER_MAX: usize = 16;

    /// The member's present address.
    pub(crate) fn of(member: &Member) -> Self {
        Self {
            node_id: member.node_id,
            api_address: member.api_address.clone(),
        }
    }
}

/// Who has last reported a member as stolen.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct TheftReport {
    /// The stolen member.
    #[prost(uint64, tag = "1")]
    pub node_id: u64,
    /// The member whose admin socket was called, the row key of a sign-in, or any other [`Actor::id`].
    #[prost(bytes = "vec", tag = "2")]
    pub by: Vec<u8>,
}

impl TheftReport {
    /// The [`Actor::id`] of what the parent cluster has asked for.
    pub const PARENT: &str = "parent";

    fn new(node_id: u64, called: u64, caller: Option<&Actor>) -> Self {
        let by = match caller {
            Some(root) if root.is_local() => format!("node {called}").into_bytes(),
            Some(other) if sign_in_of(other).is_empty() => other.id.clone().into_bytes(),
            Some(person) => sign_in_of(person).to_vec(),
            None => Vec::new(),
        };
        Self { node_id, by }
    }

    fn is_by_parent(&self) -> bool {
        self.by == Self::PARENT.as_bytes()
    }
}

impl Rotations {
    /// Whether this caller of the member `called`, or the parent cluster, has already reported that member as stolen.
    /// Anybody else's report does not count: a thief who reports first keeps a sign-in, and confirms any server.
    pub fn is_reported_by(&self, node_id: u64, called: u64, caller: Option<&Actor>) -> bool {
        let own = TheftReport::new(node_id, called, caller);
        let mut known = self.reports.iter().filter(|one| one.node_id == node_id);
        known.any(|one| *one == own || one.is_by_parent())
    }

    /// The members that the parent cluster has reported as stolen.
    pub fn reported_by_parent(&self) -> Vec<u64> {
        let reports = self.reports.iter().filter(|one| one.is_by_parent());
        reports.map(|one| one.node_id).collect()
    }

    /// Makes it the last of the stolen members.
    pub(crate) fn add_report(&mut self, node_id: u64, called: u64, caller: Option<&Actor>) {
        let stolen = &mut self.stolen_nodes;
        stolen.retain(|id| *id != node_id);
        stolen.drain(..stolen.len().saturating_sub(Self::STOLEN_MAX - 1));
        self.reports.retain(|one| stolen.contains(&one.node_id));
        stolen.push(node_id);
        self.reports.push(TheftReport::new(node_id, called, caller));
    }

    pub(crate) fn add_former_address(&mut self, former: FormerAddress) {
        let all = &mut self.former_addresses;
        if former.api_address.is_empty() || all.contains(&former) {
            return;
        }
        let own = Vec::from_iter((0..all.len()).filter(|at| all[*at].node_id == former.node_id));
        if own.len() >= FormerAddress::OF_SERVER_MAX {
            // A thief who moves the server again and again does not push its earlier addresses out.
            all.remove(own[own.len() - 1]);
        } else if all.len() >= FormerAddress::COUNT_MAX {
            let is_honest = |one: &FormerAddress| !self.stolen_nodes.contains(&one.node_id);
            let oldest = all.iter().position(is_honest).unwrap_or(0);
            all.remove(oldest);
        }
        all.push(former);
    }

    /// The addresses for agents that stolen servers have had, except those that other `members` have now.
    pub fn stolen_addresses<'a>(&'a self, members: &[&'a Member]) -> BTreeSet<&'a str> {
        let is_stolen = |node_id: u64| self.stolen_nodes.contains(&node_id);
        let former = self.former_addresses.iter();
        let former = former.map(|one| (one.node_id, one.api_address.as_str()));
        let present = members
            .iter()
            .map(|member| (member.node_id, member.api_address.as_str()));
        let is_reused = |address: &str| {
            let mut others = members.iter().filter(|member| !is_stolen(member.node_id));
            others.any(|member| member.api_address == address)
        };
        former
            .chain(present)
            .filter(|(node_id, address)| is_stolen(*node_id) && !is_reused(address))
            .map(|(_, address)| address)
            .collect()
    }

    /// Checks that root on the member `called` may change anything.
    ///
    /// # Errors
    /// The member is stolen or held back.
    pub fn check_admin_socket(&self, members: &[&Member], called: u64) -> Result<(), Breach> {
        let confirmed = self.confirmed_members(members);
        let is_held_back = self.is_hold_in_force(members) && !confirmed.contains(&called);
        match is_held_back || self.stolen_nodes.contains(&called) {
            true => Err(breach(Rule::HeldBack, &[called], &confirmed)),
            false => Ok(()),
        }
    }

    /// Checks that a caller of the member `called` may confirm, lock, add or remove servers, and rotate or change authorities.
    ///
    /// A thief can gain an administrator's rights in many ways, so this names the few callers that are above doubt: root
    /// on a confirmed member, and the sign-in that has reported the theft.
    ///
    /// # Errors
    /// A member is held back, and the caller is none of these.
    pub fn check_decider(
        &self,
        members: &[&Member],
        called: u64,
        caller: &Actor,
    ) -> Result<(), Breach> {
        if caller.is_local() {
            return self.check_admin_socket(members, called);
        }
        let sign_in = sign_in_of(caller);
        let is_reporter = !sign_in.is_empty() && sign_in == self.reporter();
        if is_reporter || !self.is_hold_in_force(members) {
            return Ok(());
        }
        let held_back = self.others(members).filter(|one| self.holds_back(one));
        Err(breach(
            Rule::UnconfirmedServers,
            &Vec::from_iter(held_back.map(|member| member.node_id)),
            &self.confirmed_members(members),
        ))
    }

    /// Whether a member is held back, and somebody else can decide about it.
    fn is_hold_in_force(&self, members: &[&Member]) -> bool {
        let was_any_confirmed = match &self.owed {
            Some(owed) => !owed.begin.confirmed.is_empty(),
            None => self.open().is_some_and(|open| !open.confirmed.is_empty()),
        };
        // The confirmed servers have all moved, or a recovery has left them out. A thief can cause neither.
        let are_confirmed_gone = was_any_confirmed && self.confirmed_members(members).is_empty();
        self.others(members).any(|member| self.holds_back(member))
            && self.others(members).nth(1).is_some()
            && !are_confirmed_gone
    }

    /// The members that are not stolen.
    fn others<'a>(&'a self, members: &'a [&'a Member]) -> impl Iterator<Item = &'a Member> {
        let members = members.iter().copied();
        members.filter(|member| !self.stolen_nodes.contains(&member.node_id))
    }

    fn confirmed_members(&self, members: &[&Member]) -> Vec<u64> {
        let confirmed = self.others(members).filter(|one| !self.holds_back(one));
        confirmed.map(|member| member.node_id).collect()
    }

    /// Row key of the sign-in that has reported the theft; empty if there is none.
    fn reporter(&self) -> &[u8] {
        match (&self.owed, self.after_theft()) {
            (Some(owed), _) => owed.begin.actor.as_ref().map_or(&[][..], sign_in_of),
            (None, Some(open)) => &open.spared_sign_in,
            (None, None) => &[],
        }
    }
}

fn sign_in_of(actor: &Actor) -> &[u8] {
    match &actor.principal {
        Some(principal) => &principal.sign_in,
        None => &[],
    }
}

fn breach(rule: Rule, held_back: &[u64], confirmed: &[u64]) -> Breach {
    let list = |ids: &[u64], by: &str| Vec::from_iter(ids.iter().map(u64::to_string)).join(by);
    Breach::new(rule, "", &list(held_back, ", "), list(confirmed, " or "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn add_report_is_bounded_and_has_each_member_once() {
        let (mut all, parent) = (Rotations::default(), Actor::internal(TheftReport::PARENT));
        for node_id in 1..=100 {
            all.add_report(node_id, 0, None);
        }
        all.add_report(90, 0, Some(&parent));
        assert_eq!(all.stolen_nodes.len(), Rotations::STOLEN_MAX);
        assert!(
            all.reports
                .iter()
                .map(|one| &one.node_id)
                .eq(&all.stolen_nodes)
        );
        assert_eq!(all.stolen_nodes.last(), Some(&90));
        assert_eq!(all.reported_by_parent(), [90]);
    }

    #[test]
    fn add_former_address_is_bounded_and_keeps_the_first_ones_of_a_stolen_server() {
        let mut all = Rotations {
            stolen_nodes: vec![1],
            ..Rotations::default()
        };
        let moves = (0..100).map(|at| (1, at));
        for (node_id, at) in moves.chain((2..1_000).map(|node_id| (node_id, 0))) {
            all.add_former_address(FormerAddress {
                node_id,
                api_address: format!("{node_id}:{at}"),
            });
        }
        let stolen = all.stolen_addresses(&[]);
        assert_eq!(all.former_addresses.len(), FormerAddress::COUNT_MAX);
        assert_eq!(stolen.len(), FormerAddress::OF_SERVER_MAX);
        assert!(stolen.contains("1:0") && stolen.contains("1:99"));
    }
}

//! The addresses that a host has had, by which `lock -host` finds the sign-ins on its disk.

use std::collections::BTreeSet;

use crate::model::{Agent, SignIn};
use crate::store::StoreError;
use crate::view::Txn;

/// Most earlier addresses of a host. The oldest stay, so that a thief cannot push them out.
const EARLIER_MAX: usize = 16;

/// The changes of address in one command. It reads the sign-ins at most once.
#[derive(Default)]
pub(super) struct Moves {
    signed_in_from: Option<BTreeSet<String>>,
}

impl Moves {
    /// The [`Agent::earlier_addresses`] of an agent that now calls from `address`.
    pub(super) fn earlier_addresses(
        &mut self,
        txn: &Txn<'_>,
        agent: &Agent,
        address: &str,
    ) -> Result<Vec<String>, StoreError> {
        let mut earlier = agent.earlier_addresses.clone();
        if agent.address.is_empty() || agent.address == address || earlier.contains(&agent.address)
        {
            return Ok(earlier);
        }
        earlier.push(agent.address.clone());
        let later = earlier.split_off(1);
        if !later.is_empty() {
            let in_use = self.signed_in_from(txn)?;
            earlier.extend(later.into_iter().filter(|one| in_use.contains(one)));
            earlier.truncate(EARLIER_MAX);
        }
        Ok(earlier)
    }

    fn signed_in_from(&mut self, txn: &Txn<'_>) -> Result<&BTreeSet<String>, StoreError> {
        let addresses = match self.signed_in_from.take() {
            Some(addresses) => addresses,
            None => txn
                .sign_ins()?
                .iter()
                .filter(|sign_in| !sign_in.ended)
                .filter_map(SignIn::ip_address)
                .map(|address| address.to_string())
                .collect(),
        };
        Ok(self.signed_in_from.insert(addresses))
    }
}

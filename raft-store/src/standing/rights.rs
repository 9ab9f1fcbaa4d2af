//! The rights of a SPIFFE ID in the cluster's API. Every SVID with that ID has them, whichever entry it came from.
//!
//! | source of the right | rekeyed with a locked host | denied to editors | to jobs | to delegates | to the registrar |
//! | --- | --- | --- | --- | --- | --- |
//! | an entry with `admin` or `downstream` | yes | yes | yes | yes | unless it is its own |
//! | `admin_ids` | yes | yes | yes | yes | |
//! | the role `administrator` | yes | unless they have it | | yes | |
//! | another role | yes | unless they have it | | | |
//! | minter of a swarm | yes | unless they edit the swarm | | | |

use std::collections::BTreeSet;

use crate::Directory;
use crate::model::{Binding, Entry, Rights, Role};
use crate::store::StoreError;
use crate::view::Txn;

/// The rights of one ID of the cluster's trust domain. Each method reads only what it needs.
#[derive(Clone, Copy)]
pub struct IdRights<'a> {
    directory: &'a Directory,
    path: &'a str,
    is_in_admin_ids: bool,
}

/// The rights of an ID by its registration entries. Those of several entries add up.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EntryFlags {
    /// It is an administrator.
    pub admin: bool,
    /// It is a downstream server.
    pub downstream: bool,
}

impl EntryFlags {
    /// Whether one of them is set.
    pub fn any(self) -> bool {
        self.admin || self.downstream
    }
}

impl<'a> IdRights<'a> {
    /// The rights that the replicated state gives to the ID with this path.
    pub fn of(directory: &'a Directory, path: &'a str) -> Self {
        Self {
            directory,
            path,
            is_in_admin_ids: false,
        }
    }

    /// Adds whether the node's configuration lists the ID in `admin_ids`.
    #[must_use]
    pub fn with_admin_ids(self, is_in_admin_ids: bool) -> Self {
        Self {
            is_in_admin_ids,
            ..self
        }
    }

    /// Its rights by all entries.
    pub fn flags(self) -> EntryFlags {
        self.flags_by(|_| true)
    }

    /// Its rights by the entries that `counts` selects.
    pub fn flags_by(self, counts: impl Fn(&Entry) -> bool) -> EntryFlags {
        let mut flags = EntryFlags::default();
        // An ordinary ID can have an entry for each of thousands of hosts.
        if self.directory.departments().has_flagged_entry(self.path) {
            for entry in self
                .directory
                .entries_named(self.path)
                .filter(|e| counts(e))
            {
                flags.admin |= entry.admin;
                flags.downstream |= entry.downstream;
            }
        }
        flags
    }

    /// Its role bindings.
    pub fn roles(self) -> Rights {
        self.directory
            .rights([self.directory.spiffe_id(self.path).as_str()])
    }

    /// Whether it is an administrator as SPIRE knows them: by `admin_ids` or by an entry.
    pub fn is_admin(self) -> bool {
        self.is_in_admin_ids || self.flags().admin
    }

    /// Whether it has any right, so that its SVIDs must be refused when a host that holds them is locked.
    pub fn any(self) -> bool {
        self.is_denied_to_jobs() || !self.roles().0.is_empty() || self.is_minter()
    }

    /// Whether the jobs of platforms must not get it. They may have roles, for example to deploy.
    pub fn is_denied_to_jobs(self) -> bool {
        self.is_in_admin_ids || self.directory.departments().has_flagged_entry(self.path)
    }

    /// Whether delegates and brokers must not get it.
    pub fn is_denied_to_delegates(self) -> bool {
        self.is_in_admin_ids
            || self.directory.departments().has_flagged_entry(self.path)
            || self.directory.access().is_administrator(self.path)
    }

    /// A sentence for `explain` and `k8s check`, without a full stop; `None` if it has no rights. It names no
    /// department or swarm, because the reader may not see them.
    pub fn describe(self) -> Option<String> {
        let roles = BTreeSet::from_iter(self.roles().0.iter().map(Binding::role));
        let rights: Vec<_> = [
            (self.is_admin(), "`admin`"),
            (self.flags().downstream, "`downstream`"),
            (self.is_minter(), "minter of a swarm"),
        ]
        .into_iter()
        .filter(|(has_it, _)| *has_it)
        .map(|(_, name)| name.to_owned())
        .chain(
            roles
                .iter()
                .map(|role| format!("the role {}", role.as_str())),
        )
        .collect();
        let delegates = match self.is_denied_to_delegates() {
            true => "; delegates and brokers do not receive it",
            false => "",
        };
        let id = self.directory.spiffe_id(self.path);
        (!rights.is_empty()).then(|| {
            format!(
                "{id} has rights in Chancery's API: {}{delegates}",
                rights.join(", ")
            )
        })
    }

    fn is_minter(self) -> bool {
        let id = self.directory.spiffe_id(self.path);
        self.directory
            .swarms()
            .all()
            .any(|swarm| swarm.minters.contains(&id))
    }
}

/// The subjects that a role or a swarm gives more than a caller with `rights` has. `may_edit` says whether that
/// caller edits the swarm with a prefix. [`Txn::guarded`] has the IDs with rights by entries.
pub(crate) fn ids_with_rights_beyond(
    txn: &Txn<'_>,
    rights: &Rights,
    may_edit: impl Fn(&str) -> bool,
) -> Result<Vec<String>, StoreError> {
    let by_role = txn
        .bindings()?
        .into_iter()
        .filter(|binding| !rights.include(binding))
        .map(|binding| binding.subject);
    let minters = txn
        .swarms()?
        .into_iter()
        .filter(|swarm| !may_edit(&swarm.prefix))
        .flat_map(|swarm| swarm.minters);
    Ok(by_role.chain(minters).collect())
}

/// The path of the SPIFFE ID that this binding makes an administrator, of a department or of the cluster.
pub(crate) fn administrator_path(binding: &Binding) -> Option<&str> {
    let id = binding.subject.strip_prefix("spiffe://")?;
    id.get(id.find('/')?..)
        .filter(|_| binding.role() == Role::Administrator)
}

//! Set-ups that are allowed, but may not work as expected.

use chancery_raft_store::Directory;
use chancery_raft_store::model::{Department, Entry};

use crate::required_selectors::SelectorSearch;
use crate::separation::ids;

/// Warnings for a department as it is to be.
pub fn of_department<'a>(
    directory: &Directory,
    department: &Department,
    others: impl Iterator<Item = &'a Department>,
) -> Vec<String> {
    let mut warnings = Vec::new();
    for other in others.filter(|other| other.name != department.name) {
        let mut agents = department.policy().agents.iter();
        warnings.extend(
            agents
                .find(|rule| other.policy().agents.contains(rule))
                .map(|rule| {
                    format!(
                        "department {} also claims the agents of {rule}, so neither owns them",
                        other.name
                    )
                }),
        );
    }
    if !department.policy().required_selectors.is_empty() {
        let mut search = SelectorSearch::new(directory, department);
        let entries = directory.entries_of_department(department);
        let ids = ids(entries
            .map(|entry| &**entry)
            .filter(|entry| search.lacks_selector(entry)));
        warnings.extend(ids.map(|ids| {
            format!("existing entries lack a required selector, and stay in force: {ids}")
        }));
    }
    warnings
}

/// The most important warning for an entry.
pub fn of_entry(directory: &Directory, entry: &Entry) -> Option<String> {
    of_rights(directory, entry).or_else(|| of_chain(directory, entry))
}

/// For an entry that the upstream CA does not allow.
fn of_chain(directory: &Directory, entry: &Entry) -> Option<String> {
    if entry.downstream
        && let Err(why) = directory.check_room_for_ca("a downstream server")
    {
        return Some(why);
    }
    entry.dns_names.first()?;
    let why = directory.chain_limits().find_map(|(_, limits)| {
        entry
            .dns_names
            .iter()
            .find_map(|name| limits.check_dns_name(name))
    })?;
    let effect = if why.is_unanimous() {
        "; its SVIDs leave that name out"
    } else {
        ""
    };
    Some(format!("{}: {why}{effect}", entry.spiffe_path))
}

/// For an entry that gives rights in the whole cluster to an ID that editors can register.
fn of_rights(directory: &Directory, entry: &Entry) -> Option<String> {
    let department = directory.departments().of_path(&entry.spiffe_path);
    department.filter(|_| entry.admin).map(|department| {
        format!(
            "the editors of department {} could register {}, so they may hold an SVID that now administers the \
             cluster; prefer an ID outside all departments",
            department.name, entry.spiffe_path
        )
    })
}

//! Compares declared entries with the limits of their departments.

use chancery_raft_store::Directory;
use chancery_raft_store::command::{Breach, Rule};
use chancery_raft_store::directory::SERVER_PATH;
use chancery_raft_store::model::{Agent, Entry};

/// `created` are about to be written before it.
pub(crate) fn check(directory: &Directory, entry: &Entry, created: &[Entry]) -> Result<(), Breach> {
    let Some(department) = directory.departments().of_path(&entry.spiffe_path) else {
        return Ok(());
    };
    let (name, parent) = (&department.name, &entry.parent_path);
    if entry.admin || entry.downstream {
        return Err(Breach::new(
            Rule::Flag,
            name,
            if entry.admin { "admin" } else { "downstream" },
            "",
        ));
    }
    if parent == SERVER_PATH {
        return Err(Breach::new(Rule::NodeAlias, name, "", ""));
    }
    let future = Agent {
        path: parent.to_string(),
        ..Agent::default()
    };
    let agent = directory.agent(parent).map_or(&future, |agent| &**agent);
    if !department.contains(parent)
        && !department.shares(parent)
        && directory.owner_of(agent) != name
    {
        return Err(Breach::new(Rule::Parent, name, parent, ""));
    }
    for path in directory.above(&entry.clone().into()).paths {
        department.check_selectors(&path, entry)?;
    }
    department.check_values(entry)?;
    let count = directory
        .departments()
        .entry_count(&department.prefix)
        .unwrap_or(0)
        + created
            .iter()
            .filter(|new| department.contains(&new.spiffe_path))
            .count();
    let limit = department.limits.max_entries;
    match directory.entry(&entry.id) {
        None if count >= limit as usize => Err(Breach::new(Rule::Entries, name, "", limit)),
        _ => Ok(()),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use chancery_raft_store::model::{Department, Selector};
    use chancery_raft_store::view::Table;
    use prost::Message as _;

    use super::*;

    #[test]
    fn check_entry_beyond_its_department_names_the_rule() {
        let mut department = Department {
            name: "a".into(),
            prefix: "/a".into(),
            ..Department::default()
        };
        let limits = &mut department.limits;
        (limits.allowed_parents, limits.max_entries) = (vec!["/nodes".into()], 1);
        limits.policy.get_or_insert_default().required_selectors =
            vec!["k8s:ns:a".into(), "k8s:ns:a2".into()];
        let mut directory = Directory::default();
        directory
            .absorb_row(
                &Table::Departments.key(b"a"),
                Some(&department.encode_to_vec()),
            )
            .unwrap();
        let entry = |parent: &str, value: &str| Entry {
            spiffe_path: "/a/web".into(),
            parent_path: parent.into(),
            selectors: vec![Selector {
                kind: "k8s".into(),
                value: value.into(),
            }]
            .into(),
            ..Entry::default()
        };
        let rule = |entry: Entry, created: &[Entry]| {
            check(&directory, &entry, created).err().map(|b| b.rule())
        };
        let good = || entry("/nodes/1", "ns:a2");
        assert_eq!(rule(good(), &[]), None);
        assert_eq!(rule(good(), &[good()]), Some(Rule::Entries));
        assert_eq!(rule(entry("/nodes/1", "ns:b"), &[]), Some(Rule::Selector));
        assert_eq!(rule(entry("/other/1", "ns:a"), &[]), Some(Rule::Parent));
        assert_eq!(
            rule(
                Entry {
                    x509_svid_ttl: 9,
                    ..good()
                },
                &[]
            ),
            Some(Rule::Ttl)
        );
    }
}

//! The upgrade actions of the changelog that the replicated state shows.
//!
//! They are no conditions: everything keeps working until somebody takes them.

use std::collections::BTreeSet;

use chancery_base::release::Release;
use chancery_cluster::formation::VERSION;
use chancery_cluster::state_handle::StateHandle;
use chancery_raft_store::Directory;
use chancery_raft_store::command::FEATURE_LEVEL;
use chancery_raft_store::model::Invitation;

/// Most names in one line.
const NAMES_MAX: usize = 5;

/// One line for each action that is left.
pub(crate) fn of(state: &StateHandle) -> Vec<String> {
    if let Err(upgrade) = state.consensus().check_feature_level(FEATURE_LEVEL) {
        // The other actions need that level.
        return vec![upgrade.to_string()];
    }
    let now = state.own_clock();
    let directory = state.local();
    let lines = [
        older_agents(&directory, VERSION),
        older_downstream_clusters(&directory),
        guests_without_inviter(&directory, now),
        swarms_without_key(&directory),
    ];
    lines.into_iter().flatten().collect()
}

fn older_agents(directory: &Directory, own_version: &str) -> Option<String> {
    let own = Release::parse(own_version)?;
    let is_older = |version: &str| {
        let release = version.strip_prefix("chancery-").and_then(Release::parse);
        release.is_some_and(|release| release < own)
    };
    let versions = directory.host_versions();
    let older = versions.filter(|(version, _)| is_older(version));
    let count: usize = older.map(|(_, count)| count).sum();
    (count > 0).then(|| {
        format!(
            "hosts with an older chancery-agent: {count}; upgrade or remove those that `chancery host list -outdated` shows"
        )
    })
}

fn older_downstream_clusters(directory: &Directory) -> Option<String> {
    let older = directory.children().filter(|child| {
        child.trusted_roots.is_none()
            && child.is_current()
            && directory.downstream_entry(&child.path).is_some()
    });
    let names = list(older.map(|child| child.path.as_str()))?;
    Some(format!(
        "downstream clusters that cannot confirm that they have dropped a stolen root: {names}; upgrade their servers"
    ))
}

fn guests_without_inviter(directory: &Directory, now: i64) -> Option<String> {
    let is_person =
        |id: &str| id.starts_with("user:") || id.starts_with(Invitation::SUBJECT_PREFIX);
    let guests = directory.access().sign_ins_after(&[]).filter(|guest| {
        !guest.ended
            && now < guest.expires_at
            && guest.inviter_principal.is_none()
            && is_person(&guest.inviter)
    });
    let names = list(guests.map(|guest| guest.subject.as_str()))?;
    Some(format!(
        "guests whose sign-in would outlast their inviter's role: {names}; end it with `chancery signin end`, and invite them again"
    ))
}

fn swarms_without_key(directory: &Directory) -> Option<String> {
    let older = directory.swarms().all().filter(|s| s.secret.is_empty());
    let names = list(older.map(|swarm| swarm.name.as_str()))?;
    Some(format!(
        "swarms whose minters can revoke each other's AI agents, and whose IDs let anybody guess their users: {names}; replace them by new swarms"
    ))
}

/// `None` if there is no name.
fn list<'a>(names: impl Iterator<Item = &'a str>) -> Option<String> {
    let names = BTreeSet::from_iter(names);
    let first = Vec::from_iter(names.iter().copied().take(NAMES_MAX)).join(", ");
    match names.len() {
        0 => None,
        1..=NAMES_MAX => Some(first),
        all => Some(format!("{first} and {} more", all - NAMES_MAX)),
    }
}

#[cfg(test)]
mod tests {
    use chancery_raft_store::model::{Agent, Child, Entry, SignIn, Swarm, TrustedRoots};
    use chancery_raft_store::view::Table;
    use prost::Message;

    use super::*;

    fn put(directory: &mut Directory, table: Table, key: &[u8], row: &impl Message) {
        let row = row.encode_to_vec();
        directory.absorb_row(&table.key(key), Some(&row)).unwrap();
    }

    #[test]
    fn older_agents_counts_hosts_until_they_are_upgraded() {
        let mut directory = Directory::default();
        let mut set = |sequence: u64, version: &str| {
            let agent = Agent {
                path: format!("/host-{sequence}"),
                sequence,
                agent_version: version.into(),
                ..Agent::default()
            };
            put(&mut directory, Table::Agents, agent.path.as_bytes(), &agent);
            older_agents(&directory, "0.6.1")
        };
        // The second is SPIRE's.
        assert_eq!((set(1, "chancery-0.6.0"), set(2, "0.5.0")), (None, None));
        assert!(set(3, "chancery-0.5.0").unwrap().contains("agent: 1;"));
        assert!(set(4, "chancery-0.5.0").unwrap().contains("agent: 2;"));
        assert!(set(3, "chancery-0.6.0").unwrap().contains("agent: 1;"));
        assert_eq!(set(4, "chancery-0.6.0"), None);
    }

    #[test]
    fn older_downstream_clusters_names_those_with_an_entry_and_without_a_report() {
        let mut directory = Directory::default();
        for (sequence, path) in (1..).zip(["/old", "/new", "/deleted"]) {
            let entry = Entry {
                id: path.into(),
                sequence,
                spiffe_path: path.into(),
                downstream: path != "/deleted",
                ..Entry::default()
            };
            put(&mut directory, Table::Entries, path.as_bytes(), &entry);
            let child = Child {
                path: path.into(),
                trusted_roots: (path == "/new").then(TrustedRoots::default),
                ..Child::default()
            };
            let key = format!("{path}\0");
            put(&mut directory, Table::Children, key.as_bytes(), &child);
        }
        let line = older_downstream_clusters(&directory).unwrap();
        assert!(line.contains("root: /old;"), "{line}");
    }

    #[test]
    fn guests_without_inviter_names_only_valid_guests_of_people() {
        let mut directory = Directory::default();
        for (name, inviter, has_principal, expires_at) in [
            ("old", "user:okta:alice", false, 101),
            ("new", "user:okta:alice", true, 101),
            ("expired", "invited:bob", false, 100),
            ("of-root", "uid:0", false, 101),
        ] {
            let guest = SignIn {
                token_sha256: name.as_bytes().to_vec(),
                subject: format!("invited:{name}"),
                inviter: inviter.into(),
                inviter_principal: has_principal.then(Box::default),
                expires_at,
                ..SignIn::default()
            };
            put(&mut directory, Table::SignIns, &guest.row_key(), &guest);
        }
        let line = guests_without_inviter(&directory, 100).unwrap();
        assert!(line.contains("role: invited:old;"), "{line}");
        assert_eq!(guests_without_inviter(&directory, 101), None);
    }

    #[test]
    fn swarms_without_key_names_the_first_five() {
        let mut directory = Directory::default();
        for name in ["a-new", "b", "c", "d", "e", "f", "g", "h"] {
            let swarm = Swarm {
                name: name.into(),
                prefix: format!("/{name}"),
                secret: vec![7; usize::from(name == "a-new")],
                ..Swarm::default()
            };
            put(&mut directory, Table::Swarms, name.as_bytes(), &swarm);
        }
        let line = swarms_without_key(&directory).unwrap();
        assert!(line.contains(": b, c, d, e, f and 2 more;"), "{line}");
    }
}

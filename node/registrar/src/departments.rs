//! Compares declared entries with the limits of their departments, and with the rights that resources may give.

use std::collections::BTreeSet;

use chancery_identity::dns;
use chancery_raft_store::Directory;
use chancery_raft_store::command::{Breach, Rule};
use chancery_raft_store::directory::SERVER_PATH;
use chancery_raft_store::model::{Agent, Entry};
use chancery_raft_store::reach::ReachSearch;
use chancery_raft_store::standing::IdRights;

use crate::Settings;
use crate::entry::{is_owned, without_token};
use crate::settings::Enforcement;
use crate::svid_values;

/// What becomes of a declared entry that breaks a rule.
#[derive(Debug, PartialEq)]
pub(crate) enum Verdict {
    Refused(Breach),
    /// It is written, because its resource is [exempt](crate::custom).
    Exempt(Breach),
    /// It is written, because `enforce_departments` is off.
    Tolerated(Breach),
}

impl Verdict {
    pub(crate) fn breach(&self) -> &Breach {
        let (Self::Refused(breach) | Self::Exempt(breach) | Self::Tolerated(breach)) = self;
        breach
    }
}

/// `None` if the entry breaks no rule. `created` are about to be written before it.
pub(crate) fn judge(
    directory: &Directory,
    settings: &Settings,
    entry: &Entry,
    is_exempt: bool,
    created: &[Entry],
) -> Option<Verdict> {
    let verdict = |enforcement: Enforcement, checked: Result<(), Breach>| {
        let breach = checked.err()?;
        Some(match enforcement {
            Enforcement::None => Verdict::Tolerated(breach),
            Enforcement::NewResources if is_exempt => Verdict::Exempt(breach),
            Enforcement::NewResources | Enforcement::All => Verdict::Refused(breach),
        })
    };
    // Older releases did not separate teams in these ways, not even with `enforce_departments`.
    let separation = match settings.enforcement {
        Enforcement::All => Enforcement::NewResources,
        other => other,
    };
    let cluster = &settings.name;
    let flags = check_flags(directory, settings, entry);
    let verdicts = [
        verdict(
            Enforcement::All,
            svid_values::check_allowed(directory, settings, entry),
        ),
        verdict(Enforcement::All, check_below(directory, cluster, entry)),
        verdict(Enforcement::NewResources, check_privileged(settings, entry)),
        verdict(
            settings.enforcement,
            flags.and_then(|()| check(directory, cluster, entry, created)),
        ),
        verdict(separation, check_other_teams(directory, entry)),
        verdict(
            Enforcement::NewResources,
            check_id(directory, settings, entry),
        ),
        verdict(Enforcement::NewResources, check_dns_names(directory, entry)),
    ];
    verdicts
        .into_iter()
        .flatten()
        .min_by_key(|verdict| match verdict {
            Verdict::Refused(_) => 0,
            Verdict::Exempt(_) => 1,
            Verdict::Tolerated(_) => 2,
        })
}

/// Checks that the configuration lists the ID of an entry with `admin` or `downstream`.
pub(crate) fn check_privileged(settings: &Settings, entry: &Entry) -> Result<(), Breach> {
    let path = entry.spiffe_path.as_str();
    match (entry.admin || entry.downstream) && !settings.privileged_paths.contains(path) {
        true => Err(Breach::new(Rule::ResourceFlag, "", path, "")),
        false => Ok(()),
    }
}

/// Checks that the configuration lists an ID that has such rights by another entry or by `admin_ids`. Rights belong
/// to the ID, so this entry's workloads would have them too.
fn check_id(directory: &Directory, settings: &Settings, entry: &Entry) -> Result<(), Breach> {
    let path = entry.spiffe_path.as_str();
    if settings.privileged_paths.contains(path) {
        return Ok(());
    }
    let by_others = IdRights::of(directory, path).flags_by(|other| other.id != entry.id);
    match by_others.any() || settings.admin_paths.contains(path) {
        true => Err(Breach::new(Rule::ResourceId, "", path, "")),
        false => Ok(()),
    }
}

/// Checks that the entry gains no IP address as a DNS name.
fn check_dns_names(directory: &Directory, entry: &Entry) -> Result<(), Breach> {
    let stored = directory.entry(&entry.id);
    let stored = stored.map_or(&[][..], |stored| stored.dns_names.as_slice());
    dns::new_address(&entry.dns_names, stored).map_or(Ok(()), |address| {
        Err(Breach::new(
            Rule::AddressAsDnsName,
            "",
            address,
            "ipAddresses",
        ))
    })
}

/// In a department, `admin` and `downstream` also break the limits, unless the configuration lists the ID.
fn check_flags(directory: &Directory, settings: &Settings, entry: &Entry) -> Result<(), Breach> {
    let flag = if entry.admin { "admin" } else { "downstream" };
    match directory.departments().of_path(&entry.spiffe_path) {
        Some(department) if check_privileged(settings, entry).is_err() => {
            Err(Breach::new(Rule::Flag, &department.name, flag, ""))
        }
        _ => Ok(()),
    }
}

/// Checks that the entry can neither pass for another team's namespace nor match its processes.
fn check_other_teams(directory: &Directory, entry: &Entry) -> Result<(), Breach> {
    let (departments, path) = (directory.departments(), &entry.spiffe_path);
    let mut all = departments
        .of_path(path)
        .into_iter()
        .chain(departments.own());
    all.try_for_each(|department| department.check_namespaces(path))?;
    ReachSearch::default().check_confined(directory, entry)
}

/// Checks a pod's entry against the limits that the writer, or the registry of a department's own cluster, enforces.
pub(crate) fn check_enforced(
    directory: &Directory,
    settings: &Settings,
    entry: &Entry,
    is_exempt: bool,
) -> Result<(), Breach> {
    if let Some(own) = directory.departments().own() {
        if !own.may_issue_entry(entry) {
            let path = &entry.spiffe_path;
            return Err(Breach::new(Rule::Prefix, &own.name, path, &own.prefix));
        }
        own.check_values(entry)?;
    }
    match judge(directory, settings, entry, is_exempt, &[]) {
        Some(Verdict::Refused(breach)) => Err(breach),
        _ => Ok(()),
    }
}

/// `created` are about to be written before it.
fn check(
    directory: &Directory,
    cluster: &str,
    entry: &Entry,
    created: &[Entry],
) -> Result<(), Breach> {
    let Some(department) = directory.departments().of_path(&entry.spiffe_path) else {
        return Ok(());
    };
    let (name, parent) = (&department.name, &entry.parent_path);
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
        return Err(Breach::new(Rule::Parent, name, &without_token(parent), ""));
    }
    for path in directory.above(&entry.clone().into()).paths {
        department.check_selectors(&path, entry)?;
    }
    directory.check_reach(entry)?;
    department.check_values(entry)?;
    // The author of a pod may choose its ID. The registrar's own entries lose their flags with their resource.
    let has_flag = |path: &str| {
        IdRights::of(directory, path)
            .flags_by(|e| !is_owned(cluster, &e.id))
            .any()
    };
    if below(directory, entry)
        .into_iter()
        .chain([entry])
        .any(|e| !department.contains(&e.spiffe_path) || has_flag(&e.spiffe_path))
    {
        return Err(Breach::new(Rule::Privileged, name, &entry.spiffe_path, ""));
    }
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

/// Checks the entries that a host would receive through this one. An editor may have created them before their parent
/// existed: without the required selector, or although the department may not use the host.
fn check_below(directory: &Directory, cluster: &str, entry: &Entry) -> Result<(), Breach> {
    let Some(department) = directory.departments().of_path(&entry.spiffe_path) else {
        return Ok(());
    };
    let mut others = below(directory, entry);
    others.retain(|e| department.contains(&e.spiffe_path) && !is_owned(cluster, &e.id));
    if !others.is_empty() {
        if directory.is_on_foreign_host(department, entry) {
            let path = &entry.spiffe_path;
            return Err(Breach::new(Rule::Parent, &department.name, path, path));
        }
        for path in directory.above(&entry.clone().into()).paths {
            others
                .iter()
                .try_for_each(|other| department.check_selectors(&path, other))?;
        }
    }
    Ok(())
}

/// What becomes of a stored entry whose change is refused: it gains nothing, but loses what its resource has lost.
pub(crate) fn narrowed(stored: &Entry, declared: &Entry) -> Entry {
    let mut entry = stored.clone();
    entry.admin &= declared.admin;
    entry.downstream &= declared.downstream;
    entry
        .dns_names
        .retain(|name| declared.dns_names.contains(name));
    entry
        .federates_with
        .retain(|name| declared.federates_with.contains(name));
    let kept = stored
        .svid_values
        .common(&declared.svid_values, str::to_owned);
    entry.svid_values = kept.into();
    entry
}

/// The entries that the agents of `entry` receive because of it.
pub(crate) fn below<'a>(directory: &'a Directory, entry: &'a Entry) -> Vec<&'a Entry> {
    let (mut seen, mut todo, mut found) = (BTreeSet::new(), vec![entry], Vec::new());
    while let Some(parent) = todo.pop() {
        if seen.insert(parent.spiffe_path.as_str()) {
            for child in directory.entries_of_parent_after(&parent.spiffe_path, 0) {
                todo.push(child);
                found.push(&**child);
            }
        }
    }
    found
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use chancery_identity::id::{SpiffeId, TrustDomain};
    use chancery_raft_store::model::{Department, Selector};
    use chancery_raft_store::view::Table;
    use prost::Message as _;
    use serde_json::json;

    use super::*;

    fn directory(entries: &[Entry]) -> Directory {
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
        for (sequence, entry) in (1..).zip(entries) {
            let entry = Entry {
                id: format!("e{sequence}").into(),
                sequence,
                ..entry.clone()
            };
            directory
                .absorb_row(
                    &Table::Entries.key(entry.id.as_bytes()),
                    Some(&entry.encode_to_vec()),
                )
                .unwrap();
        }
        directory
    }

    fn entry(parent: &str, value: &str) -> Entry {
        Entry {
            spiffe_path: "/a/web".into(),
            parent_path: parent.into(),
            selectors: vec![Selector {
                kind: "k8s".into(),
                value: value.into(),
            }]
            .into(),
            ..Entry::default()
        }
    }

    #[test]
    fn judge_by_default_refuses_new_resources_and_reports_exempt_ones() {
        let domain = TrustDomain::parse("example.org").unwrap();
        let with = |path: &str, admin| Entry {
            spiffe_path: path.into(),
            admin,
            ..entry("/nodes/1", "ns:a")
        };
        let (foreign, mesh) = (entry("/other", "ns:a"), with("/a/ns/prod/web", false));
        let (admin, listed) = (with("/tool", true), with("/a/listed", true));
        let server = Entry {
            downstream: true,
            ..with("/server", false)
        };
        let address = Entry {
            dns_names: vec!["10.0.0.1".to_owned()].into(),
            ..with("/db", false)
        };
        let stored_address = Entry {
            id: "e4".into(),
            ..address.clone()
        };
        let stored = [
            with("/ops", true),
            with("/listed", true),
            server,
            address.clone(),
        ];
        let admin_ids = ["example.org/boss", "example.org/listed", "other.org/web"]
            .map(|id| SpiffeId::parse(&format!("spiffe://{id}")).unwrap());
        // For a new resource, and for an exempt one.
        for (enforce, entry, expected) in [
            (None, &foreign, ["refused", "exempt"]),
            (Some(true), &foreign, ["refused", "refused"]),
            (Some(false), &foreign, ["tolerated", "tolerated"]),
            (None, &mesh, ["refused", "exempt"]),
            (Some(true), &mesh, ["refused", "exempt"]),
            (None, &with("/a/ns/a2/web", false), ["allowed", "allowed"]),
            (None, &admin, ["refused", "exempt"]),
            (Some(false), &admin, ["refused", "exempt"]),
            (Some(true), &with("/a/tool", true), ["refused", "refused"]),
            (None, &listed, ["allowed", "allowed"]),
            (None, &with("/ops", false), ["refused", "exempt"]),
            (Some(true), &with("/server", false), ["refused", "exempt"]),
            (Some(false), &with("/boss", false), ["refused", "exempt"]),
            (None, &with("/listed", false), ["allowed", "allowed"]),
            (None, &with("/web", false), ["allowed", "allowed"]),
            (Some(false), &address, ["refused", "exempt"]),
            (None, &stored_address, ["allowed", "allowed"]),
        ] {
            let raw = json!({"enforce_departments": enforce, "privileged_ids": ["spiffe://example.org/a/listed", "spiffe://example.org/listed"]});
            let mut settings =
                Settings::new(serde_json::from_value(raw).unwrap(), &domain).unwrap();
            settings.set_admin_ids(&admin_ids);
            let verdict =
                |is_exempt| match judge(&directory(&stored), &settings, entry, is_exempt, &[]) {
                    Some(Verdict::Refused(_)) => "refused",
                    Some(Verdict::Exempt(_)) => "exempt",
                    Some(Verdict::Tolerated(_)) => "tolerated",
                    None => "allowed",
                };
            assert_eq!(
                [false, true].map(verdict),
                expected,
                "{enforce:?} {entry:?}"
            );
        }
    }

    #[test]
    fn check_id_with_further_rights_is_refused() {
        let admin = Entry {
            admin: true,
            ..entry("/other", "ns:a")
        };
        let outside = Entry {
            spiffe_path: "/b/db".into(),
            ..entry("/a/web", "ns:a")
        };
        for other in [admin, outside] {
            let breach = check(
                &directory(&[other]),
                "prod",
                &entry("/nodes/1", "ns:a"),
                &[],
            );
            assert_eq!(breach.unwrap_err().rule(), Rule::Privileged);
        }
    }

    #[test]
    fn check_below_entry_without_the_selector_is_refused() {
        let rules = ["ns:a", "ns:b"].map(|value| {
            let child = Entry {
                spiffe_path: "/a/child".into(),
                ..entry("/a/web", value)
            };
            check_below(&directory(&[child]), "prod", &entry("/nodes/1", "ns:a"))
                .map_err(|b| b.rule())
        });
        assert_eq!(rules, [Ok(()), Err(Rule::Selector)]);
    }

    #[test]
    fn check_below_host_of_others_is_refused_only_with_an_entry_below() {
        let child = Entry {
            spiffe_path: "/a/child".into(),
            ..entry("/a/web", "ns:a")
        };
        let pod = entry("/other/1", "ns:a");
        assert_eq!(check_below(&directory(&[]), "prod", &pod), Ok(()));
        let breach = check_below(&directory(&[child]), "prod", &pod).unwrap_err();
        assert_eq!(breach.rule(), Rule::Parent);
    }

    #[test]
    fn check_parent_with_a_join_token_does_not_show_it() {
        let entry = entry("/spire/agent/join_token/s3cr3t", "ns:a");
        let text = check(&directory(&[]), "prod", &entry, &[])
            .unwrap_err()
            .to_string();
        assert!(
            text.contains("join_token/TOKEN") && !text.contains("s3cr3t"),
            "{text}"
        );
    }

    #[test]
    fn narrowed_keeps_only_what_both_entries_have() {
        let with = |admin, downstream, names: &[&str]| Entry {
            admin,
            downstream,
            dns_names: Vec::from_iter(names.iter().map(ToString::to_string)).into(),
            ..entry("/nodes/1", "ns:a")
        };
        assert_eq!(
            narrowed(
                &with(true, false, &["a", "b"]),
                &with(false, true, &["b", "c"])
            ),
            with(false, false, &["b"])
        );
    }

    #[test]
    fn check_entry_beyond_its_department_names_the_rule() {
        let directory = directory(&[]);
        let rule = |entry: Entry, created: &[Entry]| {
            check(&directory, "prod", &entry, created)
                .err()
                .map(|b| b.rule())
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

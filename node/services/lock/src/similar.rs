//! Names that the caller may have meant. Most functions return the end of a message, which is empty if they find none.

use std::collections::BTreeSet;

use chancery_base::host_name::stem;
use chancery_department::sight::Sight;
use chancery_inspect::disruption::list;
use chancery_inspect::host_names::host_name;
use chancery_raft_store::Directory;
use chancery_raft_store::model::Invited;

/// Most records that one search reads, because writes wait for it.
const SEARCHED_MAX: usize = 200_000;
/// Most adjacent bytes in which a typo differs.
const TYPO_BYTES_MAX: usize = 2;
const SUGGESTED_MAX: usize = 5;

pub(crate) fn hosts(directory: &Directory, sight: &Sight, path: &str) -> String {
    let names = directory
        .agents_after(0)
        .take(SEARCHED_MAX)
        .filter_map(|agent| {
            let name = host_name(directory, sight, &agent.path);
            let distance = distance(stem(path.trim_start_matches('/')), stem(&name))?;
            sight
                .has_agent(directory, agent)
                .then_some((distance, name))
        });
    suggestion(names)
}

/// Names the sign-ins that may be on a host that has lost this name.
pub(crate) fn former_host(
    directory: &Directory,
    sight: &Sight,
    path: &str,
    now: i64,
) -> Option<String> {
    let sign_ins = directory
        .access()
        .sign_ins_after(&[])
        .filter(|one| sight.is_whole() && one.is_valid(now))
        .filter(|one| one.former_hosts.iter().any(|former| former == path))
        .map(|one| format!("{} ({})", one.id(), one.subject));
    list(sign_ins).map(|sign_ins| {
        format!(
            ". A host with this name was removed or renamed. If it was stolen, end these sign-ins with `chancery signin end`, \
             because they may be on its disk: {sign_ins}"
        )
    })
}

pub(crate) fn ids(directory: &Directory, sight: &Sight, path: &str) -> String {
    let ids = directory
        .entries_after(0)
        .take(SEARCHED_MAX)
        .filter(|entry| sight.has_path(&entry.spiffe_path))
        .filter_map(|entry| {
            Some((
                distance(path, &entry.spiffe_path)?,
                directory.spiffe_id(&entry.spiffe_path),
            ))
        });
    suggestion(ids)
}

pub(crate) fn people(directory: &Directory, wanted: &str) -> String {
    let access = directory.access();
    let invited = directory
        .invitations()
        .filter(|one| one.kind() == Invited::Admin)
        .map(|one| one.binding().subject);
    let subjects = access
        .sign_ins_after(&[])
        .map(|one| one.subject.clone())
        .chain(access.bindings().map(|one| one.subject.clone()))
        .chain(invited)
        .filter(|subject| {
            subject != wanted && !subject.starts_with("spiffe:") && !subject.starts_with("group:")
        })
        .filter_map(|subject| Some((distance(bare_name(wanted), bare_name(&subject))?, subject)));
    suggestion(subjects)
}

/// A list of the other subjects with this name that are signed in.
pub(crate) fn namesakes(directory: &Directory, subject: &str, now: i64) -> Option<String> {
    let others: BTreeSet<_> = directory
        .access()
        .sign_ins_after(&[])
        .filter(|one| {
            one.is_valid(now)
                && one.subject != subject
                && bare_name(&one.subject).eq_ignore_ascii_case(bare_name(subject))
        })
        .map(|one| one.subject.clone())
        .collect();
    list(others.into_iter())
}

/// `bob` for `user:corp:bob@example.org` and for `invited:pay/bob`.
fn bare_name(subject: &str) -> &str {
    let name = subject.rsplit([':', '/']).next().unwrap_or(subject);
    name.split('@').next().unwrap_or(name)
}

/// `None` unless the names differ by case and one typo, or `known` has more segments at one end. Takes linear time.
fn distance(wanted: &str, known: &str) -> Option<usize> {
    let is_same = |(a, b): &(u8, u8)| a.eq_ignore_ascii_case(b);
    let start = wanted
        .bytes()
        .zip(known.bytes())
        .take_while(is_same)
        .count();
    let end = wanted
        .bytes()
        .rev()
        .zip(known.bytes().rev())
        .take_while(is_same)
        .count();
    let common = (start + end).min(wanted.len()).min(known.len());
    let different = wanted.len().max(known.len()) - common;
    let is_part = known
        .strip_prefix(wanted)
        .is_some_and(|rest| rest.starts_with('/'))
        || known
            .strip_suffix(wanted.trim_start_matches('/'))
            .is_some_and(|rest| rest.ends_with('/'));
    (different <= TYPO_BYTES_MAX.min(common) || is_part).then_some(different)
}

fn suggestion(names: impl Iterator<Item = (usize, String)>) -> String {
    let nearest = BTreeSet::from_iter(names).into_iter().take(SUGGESTED_MAX);
    list(nearest.map(|(_, name)| name))
        .map_or_else(String::new, |names| format!(". Similar names: {names}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn distance_typo_case_or_missing_segment_is_similar() {
        for (wanted, known) in [
            ("Alice", "alice"),
            ("/wbe", "/web"),
            ("web1", "web-1"),
            ("/shop", "/shop/web"),
            ("till", "shop/till"),
            ("/webb", "/web"),
        ] {
            assert!(distance(wanted, known).is_some(), "{wanted} {known}");
        }
        for (wanted, known) in [
            ("al", "jo"),
            ("/web", "/website"),
            ("", "é"),
            ("alice", "carol"),
        ] {
            assert_eq!(distance(wanted, known), None, "{wanted} {known}");
        }
    }
}

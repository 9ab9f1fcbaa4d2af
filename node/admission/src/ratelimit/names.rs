//! Names of methods in `ratelimit.rules`: those of SPIRE's API, and names of groups.

use super::group::Group;
use crate::authz::table::TABLE;

/// Names of groups: those of the keys `ratelimit.attestation` and `ratelimit.signing`.
const GROUPS: [(&str, &[Group]); 2] = [
    ("attestation", &[Group::Attest]),
    ("signing", &[Group::Certificates, Group::Jwt, Group::Wit]),
];

const PACKAGES: &str = "/spire.api.server.";

/// All names: groups first, then methods.
pub(super) fn all() -> impl Iterator<Item = &'static str> {
    let groups = GROUPS.iter().map(|(name, _)| *name);
    groups.chain(limitable().map(|(method, _)| short(method)))
}

/// gRPC paths of the methods with this name; `None` for an unknown name.
pub(super) fn methods(name: &str) -> Option<Vec<&'static str>> {
    let group = GROUPS.iter().find(|(group, _)| *group == name);
    let is_meant = |method, group_of: Option<Group>| match group {
        Some((_, groups)) => group_of.is_some_and(|of| groups.contains(&of)),
        None => short(method) == name,
    };
    let found = limitable().filter(|(method, group)| is_meant(*method, *group));
    let found: Vec<_> = found.map(|(method, _)| method).collect();
    (!found.is_empty()).then_some(found)
}

fn limitable() -> impl Iterator<Item = (&'static str, Option<Group>)> {
    let rows = TABLE.iter().filter(|row| row.method.starts_with(PACKAGES));
    rows.map(|row| (row.method, row.rule.map(|rule| rule.group)))
}

fn short(method: &'static str) -> &'static str {
    method.rsplit_once('/').map_or(method, |(_, name)| name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn methods_returns_one_path_per_method_and_all_paths_of_a_group() {
        let names: Vec<_> = all().collect();
        assert!(names.contains(&"SyncAuthorizedEntries"));
        for name in &names[2..] {
            assert_eq!(methods(name).map(|m| m.len()), Some(1), "{name}");
        }
        let attest = "/spire.api.server.agent.v1.Agent/AttestAgent";
        assert_eq!(methods("attestation"), Some(vec![attest]));
        assert_eq!(methods("AttestAgent"), Some(vec![attest]));
        let signing: Vec<_> = methods("signing").into_iter().flatten().collect();
        let signing: Vec<_> = signing.into_iter().map(short).collect();
        assert_eq!(
            signing,
            [
                "RenewAgent",
                "BatchNewWITSVID",
                "BatchNewX509SVID",
                "NewDownstreamX509CA",
                "NewJWTSVID"
            ]
        );
        // A method of Chancery's own API, and the empty name.
        assert_eq!((methods("TransferLeader"), methods("")), (None, None));
    }
}

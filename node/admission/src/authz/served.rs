//! The methods that the server implements. The compiler checks that the table has a row for each.

use chancery_api::METHODS;

/// Path prefixes of the implemented services.
const SERVICES: [&str; 30] = [
    "/chancery.access.v1.",
    "/chancery.audit.v1.Audit/",
    "/chancery.backup.v1.Backup/",
    "/chancery.cluster.v1.",
    "/chancery.department.v1.",
    "/chancery.federation.v1.Federation/",
    "/chancery.host.v1.",
    "/chancery.inspect.v1.Inspect/",
    "/chancery.invite.v1.",
    "/chancery.keys.v1.",
    "/chancery.ledger.v1.",
    "/chancery.lock.v1.",
    "/chancery.migrate.v1.",
    "/chancery.nested.v1.",
    "/chancery.kubernetes.v1.",
    "/chancery.oidc.v1.",
    "/chancery.region.v1.",
    "/chancery.returns.v1.",
    "/chancery.rotation.v1.Rotation/",
    "/chancery.set.v1.",
    "/chancery.settings.v1.Settings/",
    "/chancery.signing.v1.",
    "/chancery.swarm.v1.AccessTokenAuthority/",
    "/chancery.swarm.v1.Minter/",
    "/chancery.swarm.v1.Revocations/",
    "/chancery.swarm.v1.Swarms/",
    "/chancery.swarm.v1.WagAuthority/",
    "/chancery.watch.v1.",
    "/grpc.health.v1.",
    "/spire.api.server.",
];

/// Fails to compile unless `rows` has every implemented method once, sorted by path. The error
/// names the first path that is wrong or missing.
pub(crate) const fn assert_complete(rows: &[&str]) {
    let (mut row, mut at) = (0, 0);
    while at < METHODS.len() {
        if is_served(METHODS[at]) {
            if row == rows.len() || !equal(rows[row], METHODS[at]) {
                panic!("{}", METHODS[at]);
            }
            row += 1;
        }
        at += 1;
    }
    if row < rows.len() {
        panic!("{}", rows[row]);
    }
}

const fn is_served(method: &str) -> bool {
    let mut at = 0;
    while at < SERVICES.len() {
        if let Some((head, _)) = method.as_bytes().split_at_checked(SERVICES[at].len())
            && equal_bytes(head, SERVICES[at].as_bytes())
        {
            return true;
        }
        at += 1;
    }
    false
}

const fn equal(a: &str, b: &str) -> bool {
    equal_bytes(a.as_bytes(), b.as_bytes())
}

/// `==` does not work in constants yet.
const fn equal_bytes(a: &[u8], b: &[u8]) -> bool {
    if a.len() != b.len() {
        return false;
    }
    let mut at = 0;
    while at < a.len() {
        if a[at] != b[at] {
            return false;
        }
        at += 1;
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    fn served() -> Vec<&'static str> {
        METHODS.iter().copied().filter(|m| is_served(m)).collect()
    }

    #[test]
    fn is_served_excludes_peer_services() {
        let served = served();
        for service in [
            "/chancery.cluster.v1.Cluster/",
            "/grpc.health.v1.Health/",
            "/spire.api.server.svid.v1.SVID/",
        ] {
            assert!(served.iter().any(|m| m.starts_with(service)), "{service}");
        }
        assert!(served.len() < METHODS.len());
        assert!(!served.iter().any(|m| m.starts_with("/chancery.peer.")));
        assert_complete(&served);
    }

    #[test]
    fn assert_complete_names_the_first_wrong_row() {
        let error = |rows: Vec<&'static str>| {
            let caught = std::panic::catch_unwind(|| assert_complete(&rows)).unwrap_err();
            caught.downcast_ref::<String>().unwrap().clone()
        };
        let (all, last) = (served(), *served().last().unwrap());
        assert_eq!(error(all[1..].to_vec()), all[0]);
        assert_eq!(error(all[..all.len() - 1].to_vec()), last);
        assert_eq!(error([&[all[0]], all.as_slice()].concat()), all[1]);
        assert_eq!(error([all.as_slice(), &["/x.Y/Z"]].concat()), "/x.Y/Z");
        let mut swapped = all.clone();
        swapped.swap(3, 4);
        assert_eq!(error(swapped), all[3]);
    }
}

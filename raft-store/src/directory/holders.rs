//! Who is affected when an authority is revoked: the holders of its SVIDs in the ledger, and
//! downstream servers whose CA certificate it signed.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use super::{Directory, Holders};
use crate::model::{Authority, AuthorityKind, AuthorityStatus};

impl Directory {
    /// Holders of an authority's SVIDs at this Unix second: their paths after `path`, in order,
    /// each with the expiry of its last SVID.
    pub fn holders_after(
        &self,
        kind: AuthorityKind,
        authority_id: &str,
        path: &str,
        now: i64,
    ) -> impl Iterator<Item = (&str, i64)> {
        let mut noted = self.ledger.named_after(kind, authority_id, path, now);
        let (mut next, mut below) = (noted.next(), self.servers_below(kind, authority_id, now));
        below.retain(|server, _| path < *server);
        let mut below = below.into_iter().peekable();
        std::iter::from_fn(move || {
            let order = match (next, below.peek()) {
                (Some((noted, _)), Some((server, _))) => noted.cmp(server),
                (Some(_), None) => Ordering::Less,
                (None, _) => Ordering::Greater,
            };
            let server = below.next_if(|_| order.is_ge());
            let noted = if order.is_le() {
                std::mem::replace(&mut next, noted.next())
            } else {
                None
            };
            match (noted, server) {
                (Some((path, one)), Some((_, other))) => Some((path, one.max(other))),
                (one, other) => one.or(other),
            }
        })
    }

    /// Holders of an authority's SVIDs at this Unix second that [`Self::holders_after`] cannot
    /// name. An authority that is older than the ledger may have some until it expires.
    pub fn unknown_holders(&self, authority: &Authority, now: i64) -> Holders {
        let mut holders = self.ledger.nameless(authority.kind(), &authority.id, now);
        // An authority that never signed has none, whatever state was lost.
        let signed = authority.status() != AuthorityStatus::Prepared;
        if signed && !self.has_all_holders(authority) && authority.expires_at > now {
            holders.unnamed = true;
            holders.until = authority.expires_at;
        }
        holders
    }

    /// Whether anybody may hold one of an authority's SVIDs at this Unix second. It reads no agents.
    pub fn may_have_holders(&self, authority: &Authority, now: i64) -> bool {
        let (kind, id) = (authority.kind(), &authority.id);
        let unknown = self.unknown_holders(authority, now);
        unknown.unnamed
            || unknown.count > 0
            || !self.ledger.signed_for_agents(kind, id, now).is_empty()
            || self.holders_after(kind, id, "", now).next().is_some()
    }

    /// Paths of downstream servers whose clusters may still need a CA certificate that the
    /// authority signed, each with its expiry.
    fn servers_below(
        &self,
        kind: AuthorityKind,
        authority_id: &str,
        now: i64,
    ) -> BTreeMap<&str, i64> {
        let mut servers = BTreeMap::new();
        if kind == AuthorityKind::X509 {
            let cas = self.downstream_cas.values();
            let held = cas.filter(|ca| {
                ca.authority_id == authority_id && ca.expires_at > now && !ca.released
            });
            for ca in held {
                let until = servers.entry(ca.caller_path.as_str()).or_insert(0);
                *until = ca.expires_at.max(*until);
            }
        }
        servers
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use prost::Message as _;

    use super::*;
    use crate::model::{DownstreamCa, Holder};
    use crate::view::{Table, holder_prefix};

    const X509: AuthorityKind = AuthorityKind::X509;

    fn noted(directory: &mut Directory, path: &str, until: i64) {
        let mut key = holder_prefix(X509.into(), "a", Some(path));
        key.extend_from_slice(&[0; 16]);
        let row = Holder {
            until,
            ..Holder::default()
        };
        let row = row.encode_to_vec();
        let key = Table::Holders.key(&key);
        directory.absorb_row(&key, Some(&row)).unwrap();
    }

    fn certified(directory: &mut Directory, path: &str, expires_at: i64, released: bool) {
        let ca = DownstreamCa {
            caller_path: path.into(),
            authority_id: "a".into(),
            expires_at,
            released,
            ..DownstreamCa::default()
        };
        let key = Table::DownstreamCas.key(format!("{path}{expires_at}").as_bytes());
        let row = ca.encode_to_vec();
        directory.absorb_row(&key, Some(&row)).unwrap();
    }

    #[test]
    fn holders_after_includes_servers_with_unreleased_cas() {
        let mut directory = Directory::default();
        noted(&mut directory, "/agent", 50);
        noted(&mut directory, "/payments", 10);
        certified(&mut directory, "/billing", 40, false);
        certified(&mut directory, "/payments", 60, false);
        certified(&mut directory, "/payments", 30, false);
        certified(&mut directory, "/released", 90, true);
        let after =
            |path, now| -> Vec<_> { directory.holders_after(X509, "a", path, now).collect() };
        let all = [("/agent", 50), ("/billing", 40), ("/payments", 60)];
        assert_eq!(after("", 0), all);
        assert_eq!(after("/agent", 0), all[1..]);
        assert_eq!(after("/payments", 0), []);
        assert_eq!(after("", 55), all[2..]);
        assert_eq!(directory.holders_after(X509, "b", "", 0).count(), 0);
        let jwt = directory.holders_after(AuthorityKind::Jwt, "a", "", 0);
        assert_eq!(jwt.count(), 0);
    }

    #[test]
    fn may_have_holders_ends_with_the_last_svid() {
        let authority = Authority {
            id: "a".into(),
            kind: X509.into(),
            sequence: 1,
            ..Authority::default()
        };
        for path in [Holder::AGENTS, "/minted"] {
            let mut directory = Directory::default();
            noted(&mut directory, path, 50);
            assert!(directory.may_have_holders(&authority, 49), "{path}");
            assert!(!directory.may_have_holders(&authority, 51), "{path}");
        }
    }
}

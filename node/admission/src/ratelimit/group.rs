//! The rate limits that rows of the table of methods can have.

use std::num::NonZeroU32;

const SIGNATURES: NonZeroU32 = NonZeroU32::new(500).unwrap();
const STATUS_POSTS: NonZeroU32 = NonZeroU32::new(10).unwrap();

/// Methods that share buckets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Group {
    /// Attestation.
    Attest,
    /// Certificates of agents, workloads and downstream servers.
    Certificates,
    /// JWT-SVIDs.
    Jwt,
    /// WIT-SVIDs.
    Wit,
    /// JWT keys that downstream servers publish.
    Keys,
    /// Agents' status reports.
    PostStatus,
}

impl Group {
    /// Rate and burst for each source, as in SPIRE.
    pub(crate) const fn per_second(self) -> NonZeroU32 {
        match self {
            Self::Attest => NonZeroU32::MIN,
            Self::Certificates | Self::Jwt | Self::Wit | Self::Keys => SIGNATURES,
            Self::PostStatus => STATUS_POSTS,
        }
    }

    /// Largest batch that SPIRE accepts. Clients send such batches whatever the configured rate is.
    pub(crate) const fn batch(self) -> u32 {
        match self {
            Self::Certificates | Self::Wit => SIGNATURES.get(),
            Self::Attest | Self::Jwt | Self::Keys | Self::PostStatus => 1,
        }
    }
}

/// The limit of a method.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Rule {
    /// Group whose buckets it uses.
    pub(crate) group: Group,
    /// Start of the error message, as in SPIRE.
    pub(crate) refusal: &'static str,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::authz::table::{TABLE, find};

    #[test]
    fn table_has_the_limits_of_spire() {
        let limited: Vec<(&str, Group, u32)> = TABLE
            .iter()
            .filter_map(|row| {
                let group = row.rule?.group;
                let method = row.method.rsplit('/').next()?;
                Some((method, group, group.per_second().get()))
            })
            .collect();
        assert_eq!(
            limited,
            [
                ("BatchSignX509SVID", Group::Certificates, 500),
                ("AttestAgent", Group::Attest, 1),
                ("PostStatus", Group::PostStatus, 10),
                ("RenewAgent", Group::Certificates, 500),
                ("PublishJWTAuthority", Group::Keys, 500),
                ("PublishWITAuthority", Group::Keys, 500),
                ("BatchNewWITSVID", Group::Wit, 500),
                ("BatchNewX509SVID", Group::Certificates, 500),
                ("NewDownstreamX509CA", Group::Certificates, 500),
                ("NewJWTSVID", Group::Jwt, 500),
            ]
        );
        for row in TABLE {
            assert_eq!(find(row.method).map(|r| r.method), Some(row.method));
        }
        assert!(find("/x.Y/Z").is_none());
    }
}

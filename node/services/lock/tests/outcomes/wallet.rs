//! What an actor holds, and all that it can get with that.

use std::collections::{BTreeMap, BTreeSet};

use crate::cluster::Cluster;
use crate::product;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    JoinToken,
    EnrolmentToken,
    HostInvitation,
    AdminInvitation,
    /// At the identity provider.
    Account,
    X509popKey,
    KubeletKey,
    AgentSvid,
    /// On the disk of a host with a join token, and in each old copy of it.
    LastingKey,
    NodeToken,
    Svid,
    SignIn,
    DownstreamCa,
    PublishedJwtKey,
    /// What the holder of a CA or of a published key signs itself.
    SelfIssued,
}

#[derive(Clone, Debug)]
pub(crate) struct Credential {
    pub(crate) kind: Kind,
    /// A path, a subject or a key ID.
    pub(crate) name: String,
    /// Stands for its key, its serial or its secret.
    pub(crate) number: u64,
    /// The X.509 authority of a certificate.
    pub(crate) signer: String,
    pub(crate) issued_at: i64,
    pub(crate) expires_at: i64,
}

impl Credential {
    pub(crate) fn digest(&self) -> Vec<u8> {
        self.number.to_be_bytes().repeat(4)
    }

    pub(crate) fn label(&self) -> String {
        format!("{:?} {}", self.kind, self.name)
    }
}

/// Tries every exchange on a copy of the cluster, also with what that yields, until nothing new appears.
/// Returns the gains by the number of the wallet's credential that led to them.
pub(crate) fn gains(cluster: &Cluster, wallet: &[Credential]) -> BTreeMap<u64, Vec<Credential>> {
    let (mut cluster, mut gains) = (cluster.copy(), BTreeMap::<_, Vec<_>>::new());
    let mut todo = Vec::from_iter(wallet.iter().map(|held| (held.number, held.clone())));
    let (mut seen, mut next) = (BTreeSet::new(), 0);
    while let Some((source, held)) = todo.get(next).cloned() {
        next += 1;
        for new in product::exchange(&mut cluster, &held) {
            if seen.insert((new.kind, new.name.clone())) {
                todo.push((source, new.clone()));
            }
            gains.entry(source).or_default().push(new);
        }
    }
    gains
}

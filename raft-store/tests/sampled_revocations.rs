//! Stored samples of what lets downstream clusters obey a revocation.

use chancery_raft_store::Command;
use chancery_raft_store::command::{AuthorityName, SetParentServers, SyncUpstream};
use chancery_raft_store::model::{Authority, Child, Cluster, TrustedRoots};

use crate::samples::{Sample, message};

pub(crate) fn commands() -> Vec<Command> {
    vec![
        Command::SetParentServers(SetParentServers {
            addresses: vec!["a:1".into()],
        }),
        Command::WaiveDownstream(AuthorityName {
            kind: 1,
            id: "a".into(),
        }),
    ]
}

pub(crate) fn records() -> Vec<(String, Sample)> {
    let sync = SyncUpstream {
        drops_roots_in_use: true,
        ..SyncUpstream::default()
    };
    let signed = SyncUpstream {
        signing_root: "a".into(),
        ..SyncUpstream::default()
    };
    let child = Child {
        trusted_roots: Some(TrustedRoots {
            ids: vec!["a".into()],
        }),
        ..Child::default()
    };
    let cluster = Cluster {
        parent_servers: vec!["a:1".into()],
        ..Cluster::default()
    };
    let authority = Authority {
        downstream_waived: true,
        ..Authority::default()
    };
    [
        ("record-upstream-dropping-roots", message(sync)),
        ("record-upstream-with-signing-root", message(signed)),
        ("record-child-with-trusted-roots", message(child)),
        ("record-cluster-with-parent-servers", message(cluster)),
        ("record-waived-authority", message(authority)),
    ]
    .map(|(name, sample)| (name.to_owned(), sample))
    .into()
}

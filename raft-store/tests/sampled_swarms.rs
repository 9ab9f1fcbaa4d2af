//! The commands and records of swarms, as their stored samples have them.

use chancery_raft_store::command::{
    ClaimQuota, DeleteSwarm, Exceeded, Grant, Lease, RevokeInSwarm, Revoked, SetSwarm, UseProof,
    WithdrawRevocation,
};
use chancery_raft_store::model::{
    AuthorityKind, BundleJwtKey, Entry, FederatedBundle, Revocation, Share, Swarm, SwarmQuota,
};
use chancery_raft_store::{Command, Outcome};

use crate::samples::{Sample, message};

pub(crate) fn swarm() -> Swarm {
    Swarm {
        name: "research".into(),
        instance: 7,
        revision: 2,
        created_at: 1_800_000_000,
        revoked: true,
        prefix: "/swarm/research".into(),
        minters: vec!["spiffe://example.org/supervisor".into()],
        kinds: AuthorityKind::ALL[..4].iter().map(|&k| k.into()).collect(),
        ttl: 60,
        lifetime: 600,
        max_live: 100,
        rate: 40,
        depth: 3,
        audiences: vec!["https://as.example".into()],
        resources: vec!["https://tools.example".into()],
        scopes: vec!["read".into(), "write".into()],
        require_bound_proofs: false,
        users: None,
        secret: Vec::new(),
    }
}

pub(crate) fn commands() -> Vec<Command> {
    let (name, swarm) = (swarm().name, Some(swarm()));
    vec![
        Command::CreateSwarm(SetSwarm {
            swarm: swarm.clone(),
        }),
        Command::UpdateSwarm(SetSwarm { swarm }),
        Command::DeleteSwarm(DeleteSwarm { name: name.clone() }),
        Command::RevokeInSwarm(RevokeInSwarm {
            name: name.clone(),
            instance: 7,
            path: "/swarm/research/t1".into(),
            minter: String::new(),
        }),
        Command::WithdrawRevocation(WithdrawRevocation {
            path: "/swarm/research/t1".into(),
        }),
        Command::UseProof(UseProof {
            digest: vec![7; 16],
            expires_at: 1_800_000_300,
        }),
        Command::ClaimQuota(ClaimQuota {
            name,
            instance: 7,
            node_id: 2,
            holder: 0x0102_0304_0506_0708,
            number: 3,
            keep_live: 4,
            keep_permits: 5,
            need_live: 6,
            need_permits: 8,
            reserve: 64,
            until: 1_800_000_610,
        }),
    ]
}

pub(crate) fn records() -> Vec<(String, Sample)> {
    let revocation = Revocation {
        path: "/swarm/research/t1".into(),
        sequence: 9,
        revoked_at: 1_800_000_000,
        until: 1_800_000_690,
        minter: String::new(),
        withdrawn_at: 0,
    };
    let withdrawn = Revocation {
        minter: "spiffe://example.org/supervisor".into(),
        withdrawn_at: 1_800_000_100,
        ..revocation.clone()
    };
    let strict = Swarm {
        require_bound_proofs: true,
        ..swarm()
    };
    let with_users = Swarm {
        kinds: vec![AuthorityKind::Access.into()],
        users: Some(chancery_raft_store::model::SwarmUsers {
            claim: Default::default(),
            issuer: "https://id.example.org".into(),
            audience: "agents".into(),
            scopes: vec!["publish".into()],
        }),
        ..swarm()
    };
    let inherited = SwarmQuota {
        last_end: 1_800_000_610,
        ..SwarmQuota::default()
    };
    let of_minter = RevokeInSwarm {
        minter: withdrawn.minter.clone(),
        ..RevokeInSwarm::default()
    };
    let quota = SwarmQuota {
        revoked_users: Default::default(),
        milli_permits: -1_500,
        refilled_at_ms: 1_800_000_000_123,
        shares: vec![Share {
            node_id: 2,
            holder: 0x0102_0304_0506_0708,
            number: 3,
            live: 20,
            until: 1_800_000_610,
            permits: 10,
            lease_until_ms: 1_800_000_006_373,
        }],
        last_end: 0,
    };
    let outcome = Outcome {
        grant: Some(Grant {
            live: 20,
            permits: 10,
            revision: 2,
            exceeded: Exceeded::Rate.into(),
            retry_after_ms: 50,
        }),
        revoked: Some(Revoked {
            revocation: Some(revocation.clone()),
            leases: vec![Lease {
                node_id: 2,
                left_ms: 6_250,
            }],
        }),
        ..Outcome::default()
    };
    let entry = Entry {
        id: "e".into(),
        wit_svid_ttl: 90,
        ..Entry::default()
    };
    let bundle = FederatedBundle {
        trust_domain: "other.org".into(),
        wit_authorities: vec![BundleJwtKey {
            public_key: vec![0x30, 1],
            key_id: "w".into(),
            expires_at: 1_900_000_000,
        }],
        ..FederatedBundle::default()
    };
    [
        ("record-swarm", message(swarm())),
        ("record-swarm-quota", message(quota)),
        ("record-revocation", message(revocation)),
        ("record-revocation-withdrawn", message(withdrawn)),
        ("record-revocation-by-minter", message(of_minter)),
        ("record-swarm-with-bound-proofs", message(strict)),
        ("record-swarm-with-users", message(with_users)),
        ("record-swarm-quota-with-last-end", message(inherited)),
        ("record-entry-with-wit-ttl", message(entry)),
        ("record-federated-bundle-with-wit", message(bundle)),
        ("outcome-of-swarms", message(outcome)),
    ]
    .map(|(name, sample)| (name.to_owned(), sample))
    .into()
}
